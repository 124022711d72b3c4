"""The docstrings of the three clients are enough for `help` and for an editor."""

import inspect
import pydoc
import re
from typing import get_origin

from twisted.trial.unittest import SynchronousTestCase

from kvtwist import aio, blocking, client
from tests.references import wrappers
from tests.references.docstrings import parameter_names

CLASSES = (*wrappers.WRAPPED, *wrappers.TYPED, "Mirror", "TypedMirror", "Lease", "Registration")


def public(*modules):
    """Yield the name and the object of each class, and of its public methods and properties."""
    for module in modules:
        for name in CLASSES:
            cls = get_origin(getattr(module, name)) or getattr(module, name)
            yield f"{module.__name__}.{name}", cls
            for attribute, member in inspect.getmembers(cls):
                is_ours = str(getattr(member, "__module__", "")).startswith("kvtwist.")
                if attribute[0] != "_" and (is_ours or isinstance(member, property)):
                    yield f"{module.__name__}.{name}.{attribute}", member


class DocstringTests(SynchronousTestCase):
    def test_each_parameter_is_named(self):
        missing = [
            f"{name}({parameter})"
            for name, member in public(blocking, aio, client)
            if not inspect.isclass(member) or name.endswith(".Client")
            for parameter in parameter_names(member)
            if not re.search(rf":param {parameter}:|[`*]{parameter}[`*(=]", member.__doc__ or "")
        ]
        self.assertEqual(missing, [])

    def test_each_has_its_own_description(self):
        """None is empty, begins with a field or another name, or points to another client."""
        pointer = r"^($|:|`|As |The same|Works like|See )|`kvtwist\.client\."
        found = public(blocking, aio, client)
        self.assertEqual([name for name, it in found if re.search(pointer, it.__doc__ or "")], [])

    def test_blocking_help_is_not_asynchronous(self):
        """Editors show the docstring of the wrapped method, so that counts too."""
        found = [
            name
            for name, member in public(blocking)
            for text in (pydoc.plain(pydoc.render_doc(member)), inspect.unwrap(member).__doc__)
            if re.search(r"\b(async|await)\b", text or "")
        ]
        self.assertEqual(found, [])
