"""Which values of context variables a job gets as copies, and which cause a warning."""

import subprocess
import sys
from collections import defaultdict, deque
from contextvars import Context, ContextVar
from dataclasses import make_dataclass
from datetime import UTC, date
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path
from types import MappingProxyType, SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase
from werkzeug.local import LocalProxy, LocalStack

from kvtwist.client.queues.working.context_copies import SharingWarning, copy_values

Frozen = make_dataclass("Frozen", ["field"], frozen=True)


class Uncopyable:
    def __copy__(self):
        raise TypeError


def for_a_job(**values):
    """Return the values that a job gets, and the names in the warning."""
    context, shared = Context(), []
    for name, value in values.items():
        context.run(ContextVar(name).set, value)
    context.run(copy_values, shared.extend)
    return {variable.name: value for variable, value in context.items()}, shared


class SharingTests(SynchronousTestCase):
    def test_two_variables_with_one_object_get_one_copy(self):
        original = deque([1])
        got, shared = for_a_job(a=original, b=original)
        got["a"].append(2)
        self.assertEqual(([*original], [*got["b"]], shared), ([1], [1, 2], []))

    def test_a_shallow_copy_with_mutable_items_is_named(self):
        self.assertEqual(for_a_job(a=defaultdict(list, b=[]), b=defaultdict(int, b=1))[1], ["a"])

    def test_a_proxy_still_follows_its_target(self):
        proxy = LocalProxy(list)
        self.assertIs(for_a_job(a=proxy)[0]["a"], proxy)

    def test_harmless_values(self):
        plain = (None, ..., True, Decimal(1), "", Path(), UTC, date.min, HTTPStatus.OK, object())
        for value in (*plain, plain, deque, len, Frozen(plain), MappingProxyType({"a": 1})):
            self.assertEqual(for_a_job(a=value), ({"a": value}, []))

    def test_mutable_values_stay_and_are_named(self):
        for value in ([], {}, SimpleNamespace(), (1, []), Frozen({}), Uncopyable()):
            got, shared = for_a_job(a=value)
            self.assertIs(got["a"], value)
            self.assertEqual(shared, ["a"])

    def test_a_stack_of_werkzeug_is_as_harmless_as_its_items(self):
        for item, expected in (("text", []), ([], ["werkzeug.LocalStack.storage"])):
            context, shared = Context(), []
            context.run(LocalStack().push, item)
            context.run(copy_values, shared.extend)
            self.assertEqual(shared, expected)

    def test_the_print_options_of_numpy_are_as_harmless_as_their_items(self):
        self.assertEqual(for_a_job(format_options={"precision": 3})[1], [])
        self.assertEqual(for_a_job(format_options={"formatter": {}})[1], ["format_options"])

    def test_what_catch_warnings_leaves_behind_is_harmless(self):
        """That option is the default of free-threaded Python."""
        program = (
            f"import warnings, {copy_values.__module__} as sharing\n"
            "with warnings.catch_warnings(): pass\n"
            "sharing.copy_values(print)"
        )
        command = sys.executable, "-X", "context_aware_warnings=1", "-c", program
        self.assertEqual(subprocess.check_output(command), b"")

    def test_each_variable_is_named_once(self):
        warn = SharingWarning()
        with self.assertLogs("kvtwist") as logs:
            for names in ("ba", "ab", "abc"):
                warn([*names])
        named = [each.partition("variables: ")[2].partition(".")[0] for each in logs.output]
        self.assertEqual(named, ["a, b", "c"])
