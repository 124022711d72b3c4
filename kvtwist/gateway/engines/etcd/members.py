"""Sends requests to the members of etcd, and logs in.

A request goes to one member. If that one cannot be reached, it goes to the next. A read is repeated
there, too, if the answer is lost. A write is not.
"""

from __future__ import annotations

import json
import ssl
from collections.abc import Awaitable, Callable
from email.utils import parsedate_to_datetime
from math import inf
from typing import Any, Final, TypeVar

from twisted.internet.error import ConnectError, ConnectingCancelledError, DNSLookupError
from twisted.internet.protocol import Factory
from twisted.logger import Logger

from kvtwist.core.address import Address
from kvtwist.errors import ConfigurationError, EngineUnavailable, OutcomeUnknown, Refused
from kvtwist.gateway.engines.etcd.connection import (
    Broken,
    HttpConnection,
    Reader,
    Rejected,
    Response,
)
from kvtwist.gateway.engines.etcd.errors import (
    Denied,
    LeaderChanged,
    NoLogin,
    answer_of,
    unknown_outcome,
)
from kvtwist.gateway.engines.etcd.messages import Body
from kvtwist.gateway.engines.etcd.settings import EtcdSettings
from kvtwist.gateway.engines.etcd.silence import IsBusy, Silence
from kvtwist.runtime.semaphore import Semaphore
from kvtwist.wire.net.dns import SlowLookup
from kvtwist.wire.net.endpoint import Dialer, endpoint

CONNECT_SECONDS: Final = 1.0
ANSWER_SECONDS: Final = 3.0
"""A member that does not answer for so long may be frozen."""
IN_FLIGHT_MAX: Final = 128
"""More requests wait for their turn. Each one takes a connection."""
FILES_SECONDS: Final = 10.0
"""The files of TLS are read again after so long."""

_Result = TypeVar("_Result")
_log = Logger(namespace="kvtwist.storage")


class NewContact(Exception):
    """A write was not sent, because `Members.contact` has changed."""


class Members:
    """:ivar contact: goes up with each connection that is made while no other is open. etcd may
    have been restored in between."""

    def __init__(self, reactor: Any, settings: EtcdSettings) -> None:
        self._reactor = reactor
        self._settings = settings
        self._members = [*settings.members]  # in the order of their use
        self._turns = Semaphore(IN_FLIGHT_MAX)
        self._idle: dict[Address, list[HttpConnection]] = {each: [] for each in self._members}
        self._connections: list[HttpConnection] = []
        self._tls = settings.tls() if settings.is_secure else None
        self._tls_seconds = reactor.seconds()
        self._tls_error = ""
        self._has_logged_date = False
        self._token = ""
        self._logins = self._doubted = 0
        self._logging_in = Semaphore(1)
        self._date = b""
        self._is_closed = False
        self._is_dismissed = False  # a proxy may announce that it closes each connection
        self.contact = 0

    async def ask(
        self, path: str, body: Body, bytes_max: float = inf, seconds: float = ANSWER_SECONDS
    ) -> Body:
        """Send a request that may be repeated.

        :param seconds: for each member's answer.
        :raises LongAnswer: when the answer has more than *bytes_max*.
        """
        return await self._as_user(lambda: self._ask_each(path, body, None, bytes_max, seconds))

    async def write(self, body: Body, contact: int) -> Body:
        """Send a transaction at most once.

        :raises NewContact: when *contact* is not the current one.
        """
        return await self._as_user(lambda: self._ask_each("kv/txn", body, contact))

    @property
    def addresses(self) -> tuple[Address, ...]:
        """In the order in which they are asked."""
        return tuple(self._members)

    def use_last(self, member: Address) -> None:
        self._members.remove(member)
        self._members.append(member)

    async def ask_member(self, member: Address, path: str, body: Body) -> Body:
        """`ask` this one only. It takes no turn: the caller has one, for its `stream`."""
        try:
            return answer_of(await self._post(member, path, body, None), is_write=False)
        except Broken as error:
            raise EngineUnavailable(f"etcd does not work ({member}: {error})") from None

    async def stream(
        self, member: Address, path: str, body: Body, reader: Reader, is_busy: IsBusy
    ) -> None:
        """Give the answer of one member to *reader*, until it has enough, or `Silence` ends it."""

        def read(answer: bytearray) -> bool:
            silence.hear()
            return reader(answer)

        try:
            async with self._turns:
                # A new one, because it is closed afterwards: the others keep up the contact.
                connection = await self._connect(member)
                silence = Silence(self._reactor, is_busy, connection.close)
                try:
                    response = await connection.request(self._request(member, path, body), read)
                finally:
                    silence.stop()
                    connection.close()
        except Broken as error:
            raise EngineUnavailable(f"etcd does not work ({member}: {error})") from None
        if response.status != 200:
            answer_of(response, False)

    def seconds(self) -> float:
        """The clock of a member at its latest answer, in whole seconds; infinite if unknown."""
        try:
            return parsedate_to_datetime(self._date.decode()).timestamp()
        except ValueError:
            if not self._has_logged_date:
                self._has_logged_date = True
                _log.warn(
                    "etcd's clock is unknown, because its answers have no Date header: only this "
                    "gateway's clock decides when expired keys are deleted"
                )
            return float("inf")

    def close(self) -> None:
        self._is_closed = True
        for connection in tuple(self._connections):
            connection.close("this gateway stops")

    # -- logging in -------------------------------------------------------------------------------

    async def _as_user(self, ask: Callable[[], Awaitable[_Result]]) -> _Result:
        if not self._settings.user:
            return await ask()
        logins = self._logins
        if logins > self._doubted:
            try:
                return await ask()
            except NoLogin:
                pass
            except EngineUnavailable, OutcomeUnknown:
                # A restored etcd does not refuse a token from its future: it waits for it.
                self._doubted = max(self._doubted, logins)
                raise
        async with self._logging_in:
            if logins == self._logins:
                await self._log_in()
        return await ask()

    async def _log_in(self) -> None:
        self._token = ""
        try:
            body = {"name": self._settings.user, "password": self._settings.password()}
            self._token = (await self._ask_each("auth/authenticate", body))["token"]
        except ConfigurationError as error:
            raise Denied(str(error)) from None
        except Refused as error:
            if "not enabled" not in str(error):  # it may be enabled later
                raise Denied(str(error)) from None
        self._logins += 1

    # -- HTTP -------------------------------------------------------------------------------------

    async def _ask_each(
        self,
        path: str,
        body: Body,
        contact: int | None = None,
        bytes_max: float = inf,
        seconds: float = ANSWER_SECONDS,
    ) -> Body:
        """:param contact: only of a write."""
        problems, asked = [], [*self._members]
        for member in asked:
            try:
                async with self._turns:
                    response = await self._post(member, path, body, contact, bytes_max, seconds)
                return answer_of(response, is_write=contact is not None)
            except Denied:
                raise
            except OutcomeUnknown:
                self.use_last(member)
                raise
            except (Broken, EngineUnavailable) as error:
                problems.append(f"{member}: {error}")
                self.use_last(member)
                if isinstance(error, LeaderChanged) and asked.count(member) == 1:
                    asked.append(member)
        raise EngineUnavailable(f"etcd does not work ({', '.join(problems)})")

    async def _post(
        self,
        member: Address,
        path: str,
        body: Body,
        contact: int | None,
        bytes_max: float = inf,
        seconds: float = ANSWER_SECONDS,
    ) -> Response:
        connection = await self._connection(member)
        try:
            if contact not in (None, self.contact):
                raise NewContact
            asking = connection.request(self._request(member, path, body), None, bytes_max)
            response = await self._in_time(asking, connection, seconds)
        except Broken as error:
            if contact is None or isinstance(error, Rejected):
                raise
            raise unknown_outcome(f"{member}: {error}") from None
        finally:
            if connection.is_open:
                self._idle[member].append(connection)
        self._is_dismissed = not connection.is_open
        self._date = response.headers.get(b"date", b"")
        return response

    def _request(self, member: Address, path: str, body: Body) -> bytes:
        data = json.dumps(body, separators=(",", ":"), check_circular=False)
        token = f"Authorization: {self._token}\r\n" if self._token else ""
        return (
            f"POST /v3/{path} HTTP/1.1\r\nHost: {member}\r\n{token}"
            f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n\r\n{data}"
        ).encode()

    async def _in_time(
        self, waiting: Awaitable[_Result], connection: HttpConnection, seconds: float
    ) -> _Result:
        timer = self._reactor.callLater(seconds, connection.close)
        try:
            return await waiting
        finally:
            if timer.active():
                timer.cancel()

    async def _connection(self, member: Address) -> HttpConnection:
        idle = self._idle[member]
        while idle:
            if (connection := idle.pop()).is_open:
                return connection
        if not self._is_closed:
            connection = await self._connect(member)
            if connection.is_open and not self._is_closed:
                self._connections = [each for each in self._connections if each.is_open]
                self.contact += not (self._connections or self._is_dismissed)
                self._connections.append(connection)
                return connection
            connection.close()
        raise Broken("the connection is closed")

    async def _connect(self, member: Address) -> HttpConnection:
        connection = HttpConnection(self._context(), member.host)
        try:
            factory = Factory.forProtocol(lambda: connection.outer)
            factory.noisy = False
            await endpoint(Dialer(self._reactor), member, CONNECT_SECONDS).connect(factory)
        except SlowLookup, DNSLookupError:
            raise Broken("DNS has no address of it yet") from None
        except ConnectError, ConnectingCancelledError:
            raise Broken("it cannot be reached") from None
        await self._in_time(connection.ready, connection, ANSWER_SECONDS)
        return connection

    def _context(self) -> ssl.SSLContext | None:
        if self._tls is not None and self._reactor.seconds() > self._tls_seconds + FILES_SECONDS:
            self._tls_seconds = self._reactor.seconds()
            try:
                self._tls, self._tls_error = self._settings.tls(), ""
            except ConfigurationError as error:  # they may be half written
                if str(error) != self._tls_error:
                    _log.warn("{error}: the earlier TLS files for etcd stay in use", error=error)
                self._tls_error = str(error)
        return self._tls
