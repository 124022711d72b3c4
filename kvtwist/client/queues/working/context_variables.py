"""Decides which context variables a job begins with.

Rule 1: each job gets its own copy of the ``decimal`` context that the imports have left.
Rule 2: the other variables may hold mutable objects, so they never go to two threads at once.
Rule 3: what a job sets ends with that job, unless the program asks for ``keep_context``.
Rule 4: for that reason, a job gets copies of the values that define ``__copy__``. A copy may be
shallow, so rule 2 applies to it too.
Rule 5: with ``empty_context``, a job gets nothing from the imports.
Rule 6: only the first job that gets the values after an import looks for shared objects in them.
At the import itself, it is not known whether any job will get them.
"""

from __future__ import annotations

import decimal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import Context, copy_context
from functools import partial
from operator import attrgetter
from typing import Final
from weakref import WeakValueDictionary

from kvtwist.client.log import write_record
from kvtwist.client.queues.working.context_copies import (
    ASGIREF,
    ReportShared,
    SharingWarning,
    copy_values,
)

IMPORT_WAIT_SECONDS: Final = 10.0
"""How long the import of a task waits for that of another module, which may hang."""

_NEEDLESS_IN_JOBS: Final = (ASGIREF, "client_init_debug", "import_string_should_wrap_middleware")
"""The last two are flags that Sentry leaves behind when it has finished a setup."""
_DJANGO_GETTERS: Final = {
    "Django's active language": ("django.utils.translation", "get_language"),
    "Django's active time zone": ("django.utils.timezone", "get_current_timezone_name"),
}
_SETTINGS: Final = ("prec", "rounding", "Emin", "Emax", "capitals", "clamp", "traps")
_settings_of: Final = attrgetter(*_SETTINGS)
_TRAPS: Final = [decimal.InvalidOperation, decimal.DivisionByZero, decimal.Overflow]
_UNTOUCHED: Final = decimal.Context(28, decimal.ROUND_HALF_EVEN, -999999, 999999, 1, 0, [], _TRAPS)


class TaskVariables:
    """Gives jobs on an event loop the variables of the code that has made this object.

    :param keeps: whether jobs get the values themselves, and no copies.
    """

    def __init__(self, *, keeps: bool, is_empty: bool, report: ReportShared) -> None:
        self._imported = Context() if is_empty else copy_context()
        self._keeps = keeps
        self._report: ReportShared | None = report

    def new_context(self) -> Context:
        context = self._imported.copy()
        if not self._keeps:
            context.run(copy_values, self._report)
            self._report = None
        return context


class ThreadVariables:
    """Runs plain handlers with the variables of the thread that has made this object.

    :param is_serial: whether the process has only one slot.
    :param keeps: whether all jobs of a thread run in one context.
    :param is_empty: whether jobs get none of those variables.
    :ivar report: is called on a job's thread, before that job is the first to get shared objects.
    """

    def __init__(
        self,
        *,
        is_serial: bool,
        keeps: bool,
        is_empty: bool = False,
        report: ReportShared | None = None,
    ) -> None:
        self._is_serial = is_serial
        self._keeps = keeps
        self._is_empty = is_empty
        self.report = report or SharingWarning()
        self._imported = Context() if is_empty else copy_context()
        self._inspected: Context | None = None
        self._names = set() if is_empty else {*_names_of_variables()}
        self._in_use = threading.Lock()  # even one slot goes on beside a job that has timed out
        self._importing = threading.Lock()
        self._storing = threading.Lock()
        self._module_locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()
        self._loaded: set[str] = set()
        self._kept = threading.local()
        self._warned: dict[str, object] = {}

    def run(self, call: Callable[[], object]) -> object:
        """Call a handler on this thread."""
        # Only one job at a time may have the imported values (rule 2). With one slot, the lock is
        # busy only while a job that has timed out runs on.
        has_all = self._is_serial and self._in_use.acquire(blocking=False)
        try:
            if not has_all and self._names:
                self._warn_once(
                    "jobs that run beside others on threads do not get these context variables: "
                    f"{', '.join(sorted(self._names))}. They stay unset unless a job scope sets "
                    "them, or you use --pool process"
                )
            if not self._keeps:
                imported = self._imported  # another thread's import may replace it
                context = self._new_context(has_all)
                if has_all:
                    context.run(copy_values, None if imported is self._inspected else self.report)
                    self._inspected = imported
                return context.run(call if self._is_empty else partial(self._watch_imports, call))
            if not hasattr(self._kept, "context"):
                self._kept.context, self._kept.has_all = self._new_context(has_all), has_all
            elif has_all and not self._kept.has_all:  # this thread began beside a hanging job
                self._kept.has_all = True
                for variable, value in self._new_context(True).items():
                    if variable not in self._kept.context:
                        self._kept.context.run(variable.set, value)
            return self._kept.context.run(call)
        finally:
            if has_all:
                self._in_use.release()

    def run_schedule(self, call: Callable[[], object]) -> object:
        """Call a schedule's function, which runs beside the jobs."""
        return call() if self._keeps else self._new_context(False).run(call)

    def load(self, name: str, importer: Callable[[str], object]) -> None:
        """Import *name* before a job that needs it, so that later jobs get what the import sets."""
        module = name.rpartition(".")[0]
        if self._keeps or self._is_empty or module in self._loaded:
            return
        with self._storing:
            lock = self._module_locks.setdefault(module, threading.Lock())
        with lock:  # or a second job could begin before the first has stored the result
            if module in self._loaded:
                return
            # If the import fails, the job repeats it, and records the error.
            with self._after_other_imports(), suppress(Exception):
                before, context = self._imported, self._new_context(True)
                try:
                    context.run(importer, name)
                finally:
                    self._store(before, context)
                self._loaded.add(module)

    @contextmanager
    def _after_other_imports(self) -> Iterator[None]:
        """Wait for the running import, which may set variables in a module that both need."""
        if not (is_alone := self._importing.acquire(timeout=IMPORT_WAIT_SECONDS)):
            self._warn_once(
                f"the import of a task takes more than {IMPORT_WAIT_SECONDS:g} s. Until it ends, "
                "other tasks run without the decimal context and the variables that it sets"
            )
        try:
            yield
        finally:
            if is_alone:
                self._importing.release()

    def _store(self, before: Context, after: Context) -> None:
        """Keep what one import has set, and what others have set since it began."""
        with self._storing:
            old, new = _decimal_of(before), _decimal_of(self._imported)
            for name in _SETTINGS:
                if getattr(new, name) != getattr(old, name):
                    setattr(after.run(decimal.getcontext), name, getattr(new, name))
            for variable, value in self._imported.items():
                if value is not before.get(variable) and not isinstance(value, decimal.Context):
                    after.run(variable.set, value)
            self._imported, self._names = after, after.run(lambda: {*_names_of_variables()})

    def _new_context(self, has_all: bool) -> Context:
        context = Context()
        for variable, value in self._imported.items():
            if isinstance(value, decimal.Context):
                # An untouched one would hide the changes to `decimal.DefaultContext`.
                if _settings_of(value) != _settings_of(_UNTOUCHED):
                    context.run(variable.set, value.copy())
            elif has_all:
                is_changed_in_place = variable.name == ASGIREF and isinstance(value, dict)
                context.run(variable.set, value.copy() if is_changed_in_place else value)
        # Newer releases of asgiref hide their variables from a thread that has not adopted them.
        adopt = getattr(sys.modules.get("asgiref.sync"), "_restore_context", None)
        if has_all and adopt is not None:
            context.run(adopt, context.copy())
        return context

    def _watch_imports(self, call: Callable[[], object]) -> object:
        """Warn if an import within the handler sets ``decimal``, which later jobs would miss."""
        modules, before = len(sys.modules), _decimal_of(copy_context()).copy()
        try:
            return call()
        finally:
            has_imported = len(sys.modules) > modules
            if has_imported and _settings_of(decimal.getcontext()) != _settings_of(before):
                self._warn_once(
                    "a job has imported a module and changed the decimal context, which later jobs "
                    "do not get. If that module sets the context, import it outside of the handler"
                )

    def _warn_once(self, text: str) -> None:
        if self._warned.setdefault(text, mark := object()) is mark:
            write_record(text, None)


def _decimal_of(context: Context) -> decimal.Context:
    return context.copy().run(decimal.getcontext)


def _names_of_variables() -> Iterator[str]:
    """Yield what a job would miss of the current context if it got only that of ``decimal``."""
    for variable, value in copy_context().items():
        is_empty = value is None or (isinstance(value, list | dict) and not value)
        if not (
            is_empty or isinstance(value, decimal.Context) or variable.name in _NEEDLESS_IN_JOBS
        ):
            yield variable.name
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if not getattr(settings, "configured", False):
        return
    for name, (module, function) in _DJANGO_GETTERS.items():
        get = getattr(sys.modules.get(module), function, None)
        if get and _result_or_none(get) != Context().run(_result_or_none, get):
            yield name


def _result_or_none(get: Callable[[], object]) -> object:
    try:
        return get()
    except Exception:  # as with TIME_ZONE = None
        return None
