"""The tests, arranged as the package is. Plain `pytest` runs the quick ones."""

import gc
import sys
from importlib import import_module
from importlib.util import find_spec

# Not for the helpers that run as programs: they would start half a second later.
if sys.modules.keys() & {"pytest", "twisted.trial"} and find_spec("hypothesis"):
    import_module("tests.properties")
    gc.set_threshold(20_000)  # with Python's 700, tests of whole nodes take a fifth longer
