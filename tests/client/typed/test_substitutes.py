"""Typed views need only the public attributes of a model."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.client.typed.comparing import parts
from kvtwist.client.typed.losses import lost_by_class


class Model(SimpleNamespace):
    """A model without the ``__pydantic_*__`` attributes."""

    model_extra = property(lambda _: {"extra": 1})


class ModelTests(SynchronousTestCase):
    def test_extra_fields(self):
        self.assertEqual(parts(Model(name="a")), {"name": "a", "extra": 1})

    def test_a_lost_field(self):
        cat, dog = type("Cat", (Model,), {}), type("Dog", (Model,), {})
        self.assertIn("lives would be lost", lost_by_class(cat(lives=9), dog(), frozenset()))
