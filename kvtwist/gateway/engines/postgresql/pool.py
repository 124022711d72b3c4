"""Connections to PostgreSQL that the reactor drives, so that every statement has a deadline.

Only connecting runs on a thread. Each statement is a transaction of its own, and none is prepared
by name, so a pooler may give each to another backend. Values are in PostgreSQL's binary format.

Each statement comes with settings for its own transaction. They choose ``read committed``, and make
the planner use indexes, whatever its statistics say. And they end a backend that the gateway has
given up: by default, one that works or waits for a lock does not notice, and new connections would
fill the server. Nothing is cancelled: readers would then see a write that the standby lacks.
"""

from __future__ import annotations

import os
import selectors
import socket
from collections.abc import AsyncIterator, Sequence
from struct import Struct
from typing import Any, Final, NamedTuple, TypeAlias

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict
from psycopg.errors import Diagnostic
from psycopg.pq.abc import PGresult
from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IReadWriteDescriptor
from twisted.internet.task import deferLater
from twisted.internet.threads import deferToThreadPool
from zope.interface import implementer

from kvtwist.errors import ConfigurationError, EngineUnavailable
from kvtwist.gateway.engines.postgresql.hosts import VERIFIED, Server, Servers, check_protected
from kvtwist.runtime.semaphore import Semaphore

CONNECTIONS_MAX: Final = 8
SILENT_SECONDS: Final = 3.0
"""A connection is closed when no byte has moved for so long during a statement."""
WARY_SECONDS: Final = 60.0
"""For so long after a failure, plain statements have the settings, too."""
ROWS_PER_TURN: Final = 2000

_DEFAULTS: Final = {
    "connect_timeout": ("PGCONNECT_TIMEOUT", "2"),
    "fallback_application_name": ("", "kvtwist"),
    "keepalives_idle": ("", "10"),
}
_BYTEA, _INT8, _BYTEA_ARRAY, _INT8_ARRAY = 17, 20, 1001, 1016
_ARRAY: Final = Struct(">iiiii")
_INT8_ITEM: Final = Struct(">iq")
_UNSURE: Final = ("08", "40003", "XX")
"""Connection exceptions, statement_completion_unknown, and internal errors."""
_Selector: Final = getattr(selectors, "PollSelector", selectors.SelectSelector)
_NULL: Final = b"\xff" * 4
_SETTINGS: Final = {
    "lock_timeout": "2s",
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",  # it finds all matches before a LIMIT, and marks none as dead
    "enable_sort": "off",
    "jit": "off",  # a plan that needs one of the above looks costly
}
_ISOLATION: Final = "SET transaction_isolation = 'read committed'"
"""After a wait for a lock, a function's next statement must see the current rows. This form lasts
for one transaction, too, and the server logs no warning for it in a pipeline."""
_SET: Final = "SELECT " + ", ".join(f"set_config('{n}', '{v}', true)" for n, v in _SETTINGS.items())
"""A statement of its own, because the next is planned, and its tables are locked, before it runs. A
pipeline makes one transaction of both."""
_CHECK_CLIENT: Final = ", set_config('client_connection_check_interval', '500ms', true)"
"""Unlike ``statement_timeout``, it spares a long answer that is on its way."""
_ASK_SERVER: Final = """
SELECT pg_is_in_recovery()::int::bigint,
    (current_setting('transaction_read_only') = 'on')::int::bigint,
    (current_setting('server_version_num')::int >= 140000 AND version() ~ 'linux')::int::bigint
"""
"""Whether it is a standby, is read-only, and takes `_CHECK_CLIENT`."""
_LIBPQ_MIN: Final = 140000
"""The first with pipelines."""


class Array(NamedTuple):
    """An argument that `byteas` or `bigints` has made."""

    type: int
    data: bytes


Argument: TypeAlias = int | bytes | Array
Rows: TypeAlias = list[list[Any]]


def byteas(items: Sequence[bytes | None]) -> Array:
    parts = [_NULL if each is None else len(each).to_bytes(4) + each for each in items]
    return Array(_BYTEA_ARRAY, _ARRAY.pack(1, 1, _BYTEA, len(items), 1) + b"".join(parts))


def bigints(items: Sequence[int]) -> Array:
    parts = [_INT8_ITEM.pack(8, each) for each in items]
    return Array(_INT8_ARRAY, _ARRAY.pack(1, 0, _INT8, len(items), 1) + b"".join(parts))


class StatementFailed(Exception):
    """The server has rolled the statement back.

    :ivar code: the SQLSTATE.
    """

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


class NoAnswer(Exception):
    """The statement was sent, and may have been committed."""


class _NoPrimary(Exception):
    """The server answers, but is not the one to use."""


class Pool:
    """The connections of one gateway.

    :param is_insecure: whether other machines may be reached without verified TLS.
    :raises ConfigurationError: when the URL is wrong or unsafe.
    """

    def __init__(self, reactor: Any, url: str, is_insecure: bool = False) -> None:
        if pq.version() < _LIBPQ_MIN:
            raise ConfigurationError(
                "--engine=postgresql://... needs libpq 14 or later: pip install 'psycopg[binary]'"
            )
        try:
            given = conninfo_to_dict(url)
        except psycopg.Error as error:
            why = _line(error).partition('"')[0].rstrip(": ")  # the rest can repeat the whole URL
            raise ConfigurationError(f"--engine is no URL of PostgreSQL: {why}") from None
        defaults = {name: text for name, (env, text) in _DEFAULTS.items() if env not in os.environ}
        self._options: dict[str, Any] = {**defaults, **given, "target_session_attrs": "any"}
        # Any other wish means the primary, too: a standby's reads would be stale.
        self._needs_writable = given.get("target_session_attrs") == "read-write"
        self._is_insecure = is_insecure
        if not is_insecure:
            check_protected(self._options)
        self._servers = Servers(reactor, self._options)
        self._wary_until_seconds = 0.0
        self._reactor = reactor
        self._idle: list[_Session] = []
        self._busy: set[_Session] = set()
        self._turns = Semaphore(CONNECTIONS_MAX)
        self._is_closed = False

    async def run(
        self,
        sql: str,
        arguments: Sequence[Argument] | None,
        seconds: float = SILENT_SECONDS,
        is_plain: bool = False,
    ) -> Rows:
        """Run a statement whose columns are ``bigint`` or ``bytea``.

        :param arguments: ``None`` for several statements in one transaction.
        :param is_plain: it is frequent, and its plan needs no settings. They would make it slower,
            so it has them only after a failure.
        :raises EngineUnavailable: when it was not sent.
        :raises StatementFailed, NoAnswer: otherwise.
        """
        await self._turns.acquire().addTimeout(SILENT_SECONDS, self._reactor, _no_turn)
        try:
            session = self._take_idle() or await self._connect()
            has_settings = not is_plain or self._reactor.seconds() < self._wary_until_seconds
            self._busy.add(session)
            try:
                result = await session.run(sql, arguments, seconds, has_settings)
            except (NoAnswer, StatementFailed) as error:
                self._wary_until_seconds = self._reactor.seconds() + WARY_SECONDS
                if isinstance(error, NoAnswer):
                    self._servers.note_failure(session.server)
                    self.drop_idle()  # they are lost or frozen, too
                raise
            finally:
                self._busy.discard(session)
                if session.is_open:
                    self._idle.append(session)
        finally:
            self._turns.release()
        if result.ntuples <= ROWS_PER_TURN:
            return _rows(result, range(result.ntuples))
        return [row async for turn in self.in_turns(result.ntuples) for row in _rows(result, turn)]

    async def in_turns(self, row_count: int) -> AsyncIterator[range]:
        """The numbers of so many rows, in parts. The reactor runs between two parts."""
        for at in range(0, row_count, ROWS_PER_TURN):
            if at:
                await deferLater(self._reactor, 0)
            yield range(at, min(at + ROWS_PER_TURN, row_count))

    def drop_idle(self) -> None:
        while self._idle:
            self._idle.pop().close()

    def close(self) -> None:
        self._is_closed = True
        self.drop_idle()
        for session in tuple(self._busy):
            session.lose("the gateway stops")

    def _take_idle(self) -> _Session | None:
        while self._idle:
            session = self._idle.pop()
            if not session.has_input():  # else the server has closed it, or is about to
                return session
            session.close()
        return None

    async def _connect(self) -> _Session:
        """A new connection to the primary."""
        self._check_open()
        reasons = []
        for server in await self._servers.in_order():
            try:
                session = await self._connect_to(server)
            except Exception as error:
                self._servers.note_failure(server)  # also if the caller has lost its patience
                if not isinstance(error, (psycopg.Error, NoAnswer, StatementFailed, _NoPrimary)):
                    raise
                reasons.append(f"{server}: {_line(error)}")
            else:
                self._servers.note_success(server)
                return session
        raise EngineUnavailable(f"PostgreSQL does not work ({'; '.join(reasons)})")

    async def _connect_to(self, server: Server) -> _Session:
        """Only an answer shows that a server is there: a pooler takes logins without one."""
        reactor, options = self._reactor, {**self._options, **server._asdict()}
        if not (server.is_local or self._is_insecure):
            options["sslmode"] = VERIFIED  # a service file may have changed since the start
        self._check_open()
        connection = await deferToThreadPool(
            reactor, reactor.getThreadPool(), psycopg.connect, **options
        )
        session = _Session(reactor, connection, server)
        self._busy.add(session)
        try:
            self._check_open()
            answer = await session.run(_ASK_SERVER, (), SILENT_SECONDS, has_settings=False)
            [[is_standby, is_read_only, session.checks_client]] = _rows(answer, range(1))
            if is_standby or (is_read_only and self._needs_writable):
                raise _NoPrimary("it is a standby" if is_standby else "it is read-only")
        except Exception:
            session.close()
            raise
        finally:
            self._busy.discard(session)
        return session

    def _check_open(self) -> None:
        if self._is_closed:
            raise EngineUnavailable("the gateway stops")


def _no_turn(result: object, _: float) -> object:
    if isinstance(result, Semaphore):
        return result
    raise EngineUnavailable("PostgreSQL does not work (all connections are busy)")


@implementer(IReadWriteDescriptor)
class _Session:
    """One connection. It runs one statement at a time."""

    def __init__(self, reactor: Any, connection: psycopg.Connection[Any], server: Server) -> None:
        self.server = server
        self.is_open = True
        self.checks_client = False
        self._reactor = reactor
        self._connection = connection
        self._pq = connection.pgconn
        self._pq.nonblocking = 1
        # libpq closes its own when the connection breaks, while the reactor still has it.
        self._descriptor = socket.dup(self._pq.socket)
        self._answer: Deferred[PGresult] | None = None
        self._result: PGresult | StatementFailed | None = None
        self._timer: Any = None
        self._seconds = 0.0
        self._is_piped = False
        self._is_unconfirmed = False
        connection.add_notice_handler(self._on_notice)

    def _on_notice(self, notice: Diagnostic) -> None:
        """A commit whose wait for the standby is cancelled succeeds, with a warning. That has no
        code of its own, and its text is translated."""
        if notice.source_file == "syncrep.c" and notice.severity_nonlocalized == "WARNING":
            self._is_unconfirmed = True

    def has_input(self) -> bool:
        with _Selector() as selector:
            selector.register(self._descriptor, selectors.EVENT_READ)
            return bool(selector.select(0))

    def run(
        self,
        sql: str,
        arguments: Sequence[Argument] | None,
        seconds: float,
        has_settings: bool,
    ) -> Deferred[PGresult]:
        answer: Deferred[PGresult] = Deferred(lambda _: self.close())
        self._answer, self._result, self._seconds = answer, None, seconds
        self._timer = self._reactor.callLater(seconds, self.lose, "it does not answer")
        self._reactor.addReader(self)
        self._is_piped = arguments is not None
        settings = [_ISOLATION]
        if has_settings:
            settings.append(_SET + _CHECK_CLIENT if self.checks_client else _SET)
        try:
            if arguments is None:
                self._pq.send_query(";".join((*settings, sql)).encode())
            else:
                self._pq.enter_pipeline_mode()
                for each in settings:
                    self._pq.send_query_params(each.encode(), None)
                values = [*map(_binary, arguments)]
                self._pq.send_query_params(
                    sql.encode(),
                    [each.data for each in values],
                    [each.type for each in values],
                    [pq.Format.BINARY] * len(values),
                    pq.Format.BINARY,
                )
                self._pq.pipeline_sync()
            if self._pq.flush():
                self._reactor.addWriter(self)
        except psycopg.Error as error:
            self.lose(_line(error))
        return answer

    def doWrite(self) -> None:
        self._timer.reset(self._seconds)
        try:
            if not self._pq.flush():
                self._reactor.removeWriter(self)
        except psycopg.Error as error:
            self.lose(_line(error))

    def doRead(self) -> None:
        """Only the end of the whole answer says that the transaction has ended."""
        try:
            self._pq.consume_input()
            if not self._take_results():
                self._timer.reset(self._seconds)
                return
            if self._is_unconfirmed:
                raise NoAnswer("someone has ended the wait for the synchronous standby")
        except (psycopg.Error, NoAnswer) as error:
            self.lose(_line(error))
            return
        answer, result, self._result = self._end(), self._result, None
        if answer is not None and isinstance(result, StatementFailed):
            answer.errback(result)
        elif answer is not None:
            assert result is not None and not isinstance(result, StatementFailed)
            answer.callback(result)

    def _take_results(self) -> bool:
        """Returns whether the answer is whole. In a pipeline, ``None`` ends only one statement."""
        has_ended = False
        while not self._pq.is_busy():
            result = self._pq.get_result()
            if result is None:
                if not self._is_piped:
                    return True
                if has_ended:
                    raise NoAnswer("the connection was lost")
            elif result.status == pq.ExecStatus.PIPELINE_SYNC:
                self._pq.exit_pipeline_mode()
                return True
            elif result.status != pq.ExecStatus.PIPELINE_ABORTED:
                self._result = _outcome(result)
            has_ended = result is None
        return False

    def lose(self, why: str) -> None:
        answer = self._end()
        self.close()
        if answer is not None:
            answer.errback(NoAnswer(why))

    def close(self) -> None:
        self._end()
        if self.is_open:
            socket.close(self._descriptor)
        self.is_open = False
        self._connection.close()

    def _end(self) -> Deferred[PGresult] | None:
        answer, self._answer = self._answer, None
        if answer is not None:
            self._reactor.removeReader(self)
            self._reactor.removeWriter(self)
            if self._timer.active():
                self._timer.cancel()
        return answer

    def fileno(self) -> int:
        return self._descriptor

    def logPrefix(self) -> str:
        return "PostgreSQL"

    def connectionLost(self, reason: object) -> None:
        self.lose("the connection was lost")


def _binary(argument: Argument) -> Array:
    if isinstance(argument, Array):
        return argument
    if isinstance(argument, bytes):
        return Array(_BYTEA, argument)
    return Array(_INT8, argument.to_bytes(8, signed=True))


def _outcome(result: PGresult) -> PGresult | StatementFailed:
    """:raises NoAnswer: for an error that ends the connection, also after a local commit."""
    if result.status == pq.ExecStatus.FATAL_ERROR:
        field = pq.DiagnosticField
        code = (result.error_field(field.SQLSTATE) or b"08").decode()
        message = (result.error_field(field.MESSAGE_PRIMARY) or b"").decode(errors="replace")
        if result.error_field(field.SEVERITY_NONLOCALIZED) != b"ERROR" or code.startswith(_UNSURE):
            raise NoAnswer(message or "the connection was lost")
        return StatementFailed(code, message)
    return result


def _rows(result: PGresult, numbers: range) -> Rows:
    columns = [(at, result.ftype(at) == _INT8) for at in range(result.nfields)]
    value = result.get_value
    return [
        [
            int.from_bytes(cell, signed=True) if (cell := value(row, at)) and is_number else cell
            for at, is_number in columns
        ]
        for row in numbers
    ]


def _line(error: Exception) -> str:
    """The first line. The others are hints, and can have values."""
    return str(error).strip().partition("\n")[0]
