"""The endpoints: from a `Request` to a `Response`.

1. A key has at most one live holder, and no reply shows a dead one.
2. No session ends before twice its TTL.
3. ``false`` and 409 mean that nothing has changed, and never stand for an error.
4. Two states of a key or prefix never share an index above 1.
5. A proxy may die between any two steps: the others need nothing from it.
"""

from __future__ import annotations

import random
from collections.abc import Callable
from typing import Any, Final, NamedTuple

from twisted.internet.defer import CancelledError, Deferred, maybeDeferred
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.client import Client
from kvtwist.core.text import excerpt
from kvtwist.errors import Forbidden, KvtwistError, OutcomeUnknown, Refused, TooLarge
from kvtwist.proxies.http.consul import agent, parsing, paths, replies
from kvtwist.proxies.http.consul.get_requests import Queries, Query
from kvtwist.proxies.http.consul.layout import KEY_BYTES_MAX, entry_of
from kvtwist.proxies.http.consul.orphan_cleanup import sweep
from kvtwist.proxies.http.consul.parsing import Rejected, number, session_name
from kvtwist.proxies.http.consul.query_wakeups import Subject
from kvtwist.proxies.http.consul.replies import Form
from kvtwist.proxies.http.consul.sessions import Sessions
from kvtwist.proxies.http.consul.settings import Settings
from kvtwist.proxies.http.consul.store import Store
from kvtwist.proxies.http.consul.verbs import ON_TREES, WRITING, Operation
from kvtwist.proxies.http.consul.writes import Writes
from kvtwist.proxies.http.messages import Request, Response
from kvtwist.wire.rate_limited_log import RateLimitedLog

SMALL_BODY_BYTES_MAX: Final = 16 << 10
_GET_PARAMETERS: Final = ("recurse", "keys", "separator", "seperator", "raw")
"""Consul still takes its early misspelling."""
_VERBS: Final = {"": "set", "cas": "cas", "acquire": "lock", "release": "unlock"}

_log = Logger(namespace="kvtwist.http")


class _Route(NamedTuple):
    """:ivar path: with a slash at its end, *handle* gets what follows."""

    method: bytes
    path: bytes
    handle: Callable[[Request, bytes], Any]
    parameters: tuple[str, ...] = ()


class Api:
    """:param client: with the timeout of *settings*.
    :raises ConfigurationError: when the prefixes cannot be used.
    """

    def __init__(
        self,
        reactor: Any,
        client: Client,
        settings: Settings,
        random: Callable[[], float] = random.random,
    ) -> None:
        self._settings = settings
        self._store = store = Store(reactor, client, settings, random)
        self._layout = store.layout
        self._sessions = Sessions(store)
        self._writes = Writes(store, self._sessions)
        self._queries = Queries(store.for_reads())
        self._read_only = Writes(store.for_reads(), self._sessions)
        self._warn = RateLimitedLog(_log, reactor.seconds).warn
        self._sweeping: Deferred[None] | None = None
        self._has_named_clean_paths = False
        itself = replies.as_json(agent.describe(settings))
        peers, datacenters = map(replies.as_json, ([settings.address], [settings.datacenter]))
        self._routes = (
            _Route(b"GET", b"/v1/kv/", self._get, _GET_PARAMETERS),
            _Route(b"PUT", b"/v1/kv/", self._put, ("flags", "cas", "acquire", "release")),
            _Route(b"DELETE", b"/v1/kv/", self._delete, ("cas", "recurse")),
            _Route(b"PUT", b"/v1/txn", self._transaction),
            _Route(b"PUT", b"/v1/session/create", self._create),
            _Route(b"PUT", b"/v1/session/renew/", self._renew),
            _Route(b"PUT", b"/v1/session/destroy/", self._destroy),
            _Route(b"GET", b"/v1/session/info/", self._info),
            _Route(b"GET", b"/v1/session/list", self._list_sessions),
            _Route(b"GET", b"/v1/session/node/", self._list_sessions),
            _Route(b"GET", b"/v1/agent/self", lambda *_: itself),
            _Route(b"GET", b"/v1/catalog/datacenters", lambda *_: datacenters),
            _Route(b"GET", b"/v1/status/leader", self._leader),
            _Route(b"GET", b"/v1/status/peers", lambda *_: peers),
        )
        self._paths = dict.fromkeys(each.path for each in self._routes)

    @property
    def waiters(self) -> int:
        """The number of blocking queries."""
        return self._queries.waiters

    def start(self) -> None:
        self._sweeping = Deferred.fromCoroutine(sweep(self._store))
        self._store.client.get(self._layout.sessions).addErrback(self._check_rights)

    def _check_rights(self, failure: Failure) -> None:
        if failure.trap(Forbidden, KvtwistError) is Forbidden:
            self._warn(f"requests will fail, because --cert lacks --meta-prefix: {failure.value}")

    def stop(self) -> None:
        """From now on no query blocks."""
        if self._sweeping is not None:
            self._sweeping.cancel()
        self._queries.stop()

    def body_bytes_max(self, path: bytes) -> int:
        if path.startswith(b"/v1/kv/"):
            return self._settings.value_bytes_max
        return SMALL_BODY_BYTES_MAX + 2 * self._settings.value_bytes_max * (path == b"/v1/txn")

    def answer(self, request: Request) -> Deferred[Response]:
        """It fails only if it is cancelled."""
        answering: Deferred[Any] = maybeDeferred(self._route, request)
        return answering.addErrback(self._explain)

    def _route(self, request: Request) -> Any:
        if (clean := paths.cleaned(request.path, self._paths)) != request.path:
            if self._settings.clean_paths:
                return paths.redirect(clean, request.query)
            self._name_clean_paths()
        parsing.check_headers(request.headers)
        methods = []
        for method, path, handle, parameters in self._routes:
            if request.path.startswith(path) and (path.endswith(b"/") or request.path == path):
                if method == request.method:
                    if request.query:
                        parsing.check_query(request.query, parameters, self._settings.datacenter)
                    return handle(request, request.path[len(path) :])
                methods.append(method)
        if allowed := b", ".join(methods):
            raise Rejected(f"this endpoint takes {allowed.decode()}", 405, (b"Allow", allowed))
        # Not 404, which Consul's clients take for an absent key or an empty result.
        served = b", ".join(self._paths).decode()
        raise Rejected(f"kvtwist does not serve {excerpt(request.path)}, only {served}", 501)

    def _name_clean_paths(self) -> None:
        if not self._has_named_clean_paths:
            self._has_named_clean_paths = True
            _log.warn(
                "a request has a path such as a//b, a/./b or /v1/kv, which Consul would redirect: "
                "it was taken as it is, because the proxy runs without --clean-paths"
            )

    def _explain(self, failure: Failure) -> Response:
        error = failure.value
        if isinstance(error, CancelledError):
            raise error
        if not isinstance(error, KvtwistError | Rejected):
            _log.failure("a request has failed", failure)
            error = OutcomeUnknown("see the traceback in the proxy's log", advice="")
        elif not isinstance(error, Refused | Rejected):
            self._warn(f"a request has failed: {error}")
        return replies.of_error(error)

    def _query(self, request: Request, subject: Subject, form: Form) -> Deferred[Response]:
        query = Query(subject, form, subject.is_prefix and "stale" in request.query)
        return self._queries.answer(query, *parsing.blocking(request.query))

    async def _leader(self, *_: object) -> Response:
        """Scripts ask this to learn whether the store works."""
        await self._store.client.count(self._layout.view(b""))  # asks each partition
        return replies.as_json(self._settings.address)

    # -- keys -----------------------------------------------------------------------------------

    def _get(self, request: Request, name: bytes) -> Deferred[Response]:
        query = request.query
        is_prefix = "keys" in query or "recurse" in query
        if "keys" in query:
            separator = query.get("separator", query.get("seperator", ""))
            form = Form("keys", parsing.text_of("separator", separator))
        else:
            form = Form("raw" if "raw" in query and not is_prefix else "entries")
        return self._query(request, Subject(self._key(name, is_prefix), is_prefix), form)

    def _put(self, request: Request, name: bytes) -> Deferred[Response]:
        operation, query = Operation("set", name, request.body), request.query
        if query:
            how = parsing.one_of(query, "cas", "acquire", "release")
            operation = operation._replace(
                verb=_VERBS[how],
                flags=number("flags", query.get("flags", "0")),
                index=number("cas", query.get("cas", "0")),
                session="" if how in ("", "cas") else session_name(query[how]),
            )
        return self._writes.one(self._checked(operation)).addCallback(replies.of_write)

    async def _delete(self, request: Request, name: bytes) -> Response:
        how = parsing.one_of(request.query, "cas", "recurse")
        if how == "recurse":
            if request.query[how].lower() not in ("", "1", "true"):
                raise Rejected("recurse takes no value: leave it out to delete one key")
            await self._writes.delete_tree(self._checked(Operation("delete-tree", name)).key)
            return replies.TRUE
        index = number("cas", request.query.get("cas", "0"))
        operation = Operation("delete-cas" if how else "delete", name, index=index)
        return replies.of_write(await self._writes.one(self._checked(operation)))

    async def _transaction(self, request: Request, _: bytes) -> Response:
        operations = parsing.transaction(request.body, self._settings.operations_max)
        operations = [*map(self._checked, operations)]
        if [each.verb for each in operations] == ["get-tree"]:  # a listing in another form
            query = Query(Subject(operations[0].key, is_prefix=True), Form("tree"))
            return (await self._queries.answer(query, 0, 0))._replace(
                headers=replies.LEADER_HEADERS
            )
        writes = any(each.verb in WRITING for each in operations)
        outcome = await (self._writes if writes else self._read_only).transaction(operations)
        return replies.of_transaction(outcome, self._layout.prefix)

    def _checked(self, operation: Operation) -> Operation:
        """With its whole key."""
        verb, name, value, flags, index, session = operation
        key, limit = self._key(name, verb in ON_TREES), self._settings.value_bytes_max
        if len(value) > limit:
            raise TooLarge(f"a value of {len(value):,} bytes is over --value-bytes-max={limit}")
        if verb == "delete-tree" and not key:
            raise Rejected(
                "this would delete all keys of the cluster, also those of other programs: name a "
                "prefix, or start the proxy with --prefix"
            )
        if (flags or verb == "lock") and not self._layout.sidecar(key):
            raise Rejected(
                f"a key with flags or a lock has at most {KEY_BYTES_MAX:,} bytes, and its first "
                "braces enclose a hash tag"
            )
        return Operation(verb, key, value, flags, index, session)

    def _key(self, name: bytes, is_prefix: bool) -> bytes:
        if not (parsing.text_of("a key", name) or is_prefix):
            raise Rejected("the key is missing; GET /v1/kv/?keys lists all")
        key = self._layout.prefix + name
        if key.startswith(self._layout.hidden):
            raise Rejected("the keys under --meta-prefix are the proxy's own", 403)
        return key

    # -- sessions -------------------------------------------------------------------------------

    async def _create(self, request: Request, _: bytes) -> Response:
        return replies.as_json({"ID": await self._sessions.create(parsing.session(request.body))})

    async def _renew(self, _: Request, name: bytes) -> Response:
        if (record := await self._sessions.renew(session_name(name))) is None:
            raise Rejected(f"the session {excerpt(name)} has ended, or has never existed", 404)
        return replies.found(Form("sessions"), entry_of(name, record, None), b"")

    async def _destroy(self, _: Request, name: bytes) -> Response:
        await self._sessions.destroy(session_name(name))
        return replies.TRUE

    def _info(self, request: Request, name: bytes) -> Deferred[Response]:
        subject = Subject(self._layout.session(session_name(name)))
        return self._query(request, subject, Form("sessions"))

    def _list_sessions(self, request: Request, node: bytes) -> Deferred[Response]:
        form = Form("sessions", parsing.text_of("a node", node))
        return self._query(request, Subject(self._layout.sessions, is_prefix=True), form)
