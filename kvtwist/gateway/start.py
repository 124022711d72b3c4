"""Makes a gateway a cluster of one, as soon as its engine answers.

The id of the cluster is in the engine. So clients can go from one gateway to another, and a gateway
in front of another database refuses them.
"""

from __future__ import annotations

from typing import Any, Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.internet.task import deferLater
from twisted.logger import Logger
from twisted.python.failure import Failure

from kvtwist.core.cluster.bootstrap import GatewayRules
from kvtwist.core.cluster.topology import BootstrapRecord, ClusterSettings
from kvtwist.errors import ConfigurationError, KvtwistError
from kvtwist.gateway.records import ExternalRecords
from kvtwist.node.membership.bootstrap import OnFatalError
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.join import arrive

PAUSE_SECONDS: Final = 0.5

_log = Logger(namespace="kvtwist.node")


class GatewayStart:
    """:param on_fatal_error: called with the reason when the gateway cannot use the engine."""

    def __init__(
        self,
        reactor: Any,
        cluster: Cluster,
        rules: GatewayRules,
        settings: ClusterSettings,
        records: ExternalRecords,
        on_fatal_error: OnFatalError,
    ) -> None:
        self._reactor = reactor
        self._cluster = cluster
        self._rules = rules
        self._settings = settings
        self._records = records
        self._on_fatal_error = on_fatal_error
        self._starting: Deferred[None] | None = None

    def start(self) -> None:
        self._starting = Deferred.fromCoroutine(self._start()).addErrback(self._failed)

    def stop(self) -> None:
        if self._starting is not None:
            self._starting.cancel()

    async def _start(self) -> None:
        logged = ""
        while True:
            try:
                cluster_id = await self._records.cluster_id()
                break
            except ConfigurationError:
                raise
            except KvtwistError as error:
                if str(error) != logged:
                    logged = str(error)
                    _log.warn("{me} waits: {error}", me=self._cluster.me.name, error=error)
            await deferLater(self._reactor, PAUSE_SECONDS, lambda: None)
        engine = self._records.engine_name
        record = BootstrapRecord((self._cluster.me,), self._settings, engine, cluster_id)
        arrive(self._cluster, self._rules, record.topology())

    def _failed(self, failure: Failure) -> None:
        if failure.check(CancelledError):
            return
        if failure.check(KvtwistError):
            self._on_fatal_error(failure.value)  # type: ignore[arg-type]
        else:
            _log.failure("a bug: this gateway does not start", failure)
