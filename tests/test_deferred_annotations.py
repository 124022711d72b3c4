"""A user's function may name a type that is imported only under ``TYPE_CHECKING``."""

from contextlib import contextmanager
from typing import TYPE_CHECKING

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.cli.queues.application import _checked_handler
from kvtwist.client.queues.working import scopes
from kvtwist.client.recipes.acquisition import checked_callback
from kvtwist.otel import _check_queue_name

if TYPE_CHECKING:
    from decimal import Decimal


def none() -> Decimal: ...
def one(job: Decimal): ...
def two(prefix: Decimal, name: Decimal): ...


@contextmanager
def scope(job: Decimal):
    yield


class DeferredAnnotationTests(SynchronousTestCase):
    def test_only_the_number_of_arguments_counts(self):
        for check, right, wrong in (
            (lambda each: _checked_handler("q", each), one, two),
            (_check_queue_name, two, one),
            (lambda each: checked_callback(each, None), none, one),
            (lambda each: scopes.scoped(one, each, is_async=False), scope, two),
        ):
            check(right)
            self.assertRaises(TypeError, check, wrong)
