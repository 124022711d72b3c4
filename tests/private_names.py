"""Simulates a release of another library that has renamed its private attributes."""

import inspect
import re
import sys
from types import ModuleType
from unittest import mock


def with_renamed(ours: ModuleType, theirs: ModuleType, *names: str) -> ModuleType:
    """Return a copy of *ours* that has imported a copy of *theirs* without these *names*."""
    source = re.sub(rf"\b({'|'.join(names)})\b", r"\1_renamed", inspect.getsource(theirs))
    with mock.patch.dict(sys.modules):
        _load_copy(theirs, source)
        return _load_copy(ours, inspect.getsource(ours))


def _load_copy(module: ModuleType, source: str) -> ModuleType:
    copy = sys.modules[module.__name__] = ModuleType(module.__name__)
    copy.__package__ = module.__package__
    exec(source, vars(copy))
    return copy
