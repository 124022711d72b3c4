"""The types in the signatures of typed views, for annotations.

Here `TypedView`, `TypedQueue` and `TypedJob` take the form of the client as their first argument.
``kvtwist.blocking.TypedView[User]`` is short for ``TypedView[Blocking, User]``.
"""

from kvtwist.client.queues.typed import (
    StopEvent,
    TakeOptions,
    TypedJob,
    TypedJobInfo,
    TypedQueue,
    WorkOptions,
)
from kvtwist.client.typed.codecs import Functions, ValueType
from kvtwist.client.typed.forms import Asyncio, Blocking, HasForm, Twisted
from kvtwist.client.typed.streams import AsyncStream, OnInvalid, Stream
from kvtwist.client.typed.view import TypedView

__all__ = [
    "AsyncStream",
    "Asyncio",
    "Blocking",
    "Functions",
    "HasForm",
    "OnInvalid",
    "StopEvent",
    "Stream",
    "TakeOptions",
    "Twisted",
    "TypedJob",
    "TypedJobInfo",
    "TypedQueue",
    "TypedView",
    "ValueType",
    "WorkOptions",
]
