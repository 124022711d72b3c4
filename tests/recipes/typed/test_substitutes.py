"""Typed views need only the public attributes of a model, and the oldest keywords of a queue."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.recipes.queues.typed import TypedQueue
from kvtwist.recipes.typed.comparing import parts
from kvtwist.recipes.typed.forms import Blocking
from kvtwist.recipes.typed.losses import lost_by_class


class Model(SimpleNamespace):
    """A model without the ``__pydantic_*__`` attributes."""

    model_extra = property(lambda _: {"extra": 1})


class ModelTests(SynchronousTestCase):
    def test_extra_fields(self):
        self.assertEqual(parts(Model(name="a")), {"name": "a", "extra": 1})

    def test_a_lost_field(self):
        cat, dog = type("Cat", (Model,), {}), type("Dog", (Model,), {})
        self.assertIn("lives would be lost", lost_by_class(cat(lives=9), dog(), frozenset()))


class QueueTests(SynchronousTestCase):
    def test_repeat_passes_overlap_only_if_it_is_not_the_default(self):
        fake = SimpleNamespace(repeat=lambda name, schedule, value, **options: options)
        jobs = TypedQueue(Blocking(), fake, int, None)
        self.assertEqual(jobs.repeat("tick", 1, 7), {})
        self.assertEqual(jobs.repeat("tick", 1, 7, overlap=False), {"overlap": False})
