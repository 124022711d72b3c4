"""Keeps pickles of the client's values loadable: users store them in keys and in caches.

A pickle names the module of each class. New ones name a public module, which every release has.
Older ones name private modules that are gone, and `add_former_modules` stands in for those.
"""

import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from importlib.machinery import ModuleSpec
from types import ModuleType

FORMER_MODULES = {
    "kvtwist.client": {
        "kvtwist.api": "",
        "kvtwist.api.operations": "Condition Delete Get Increment Put Touch",
        "kvtwist.api.records": "CallReport Change Item Record",
        "kvtwist.client.results": "Record",
        "kvtwist.client.scan": "Item",
        "kvtwist.client.watch": "Change",
        "kvtwist.core.partition_map": "PartitionMap",
        "kvtwist.core.topology": "ClusterSettings Member",
        "kvtwist.recipes": "",
        "kvtwist.recipes.queues": "",
        "kvtwist.recipes.queues.inspection": "JobInfo QueueStats",
        "kvtwist.recipes.queues.managing": "",
        "kvtwist.recipes.queues.managing.workers": "WorkerInfo",
        "kvtwist.recipes.queues.scheduling": "",
        "kvtwist.recipes.queues.scheduling.listing": "ScheduleInfo",
        "kvtwist.recipes.typed": "",
        "kvtwist.recipes.typed.codecs": "TypedChange TypedItem",
    },
    "kvtwist.typed": {"kvtwist.recipes.queues.typed": "TypedJobInfo"},
}
"""By the public module that exports them, the classes that pickles name in each former module.
The packages of those must be importable too."""


def pickled_in[C: type](public: str) -> Callable[[C], C]:
    """Make pickles of a class name the module *public*, which must export it."""

    def rename(cls: C) -> C:
        cls.__module__ = public
        return cls

    return rename


def add_former_modules() -> None:
    """Make them importable. That imports nothing until a pickle asks for a class."""
    for public, former in FORMER_MODULES.items():
        for name, classes in former.items():
            sys.modules[name] = module = ModuleType(name)
            module.__spec__ = ModuleSpec(name, None)
            vars(module)["__getattr__"] = partial(_find, public, classes.split())


def _find(public: str, classes: list[str], name: str) -> object:
    if name not in classes:
        raise AttributeError(name)
    return getattr(import_module(public), name)
