"""A gateway: a cluster of one, whose only partition is in another database."""

from __future__ import annotations

from kvtwist.core.cluster.bootstrap import GatewayRules
from kvtwist.errors import ConfigurationError
from kvtwist.gateway.engines.grouping import GroupedEngine
from kvtwist.gateway.partitions import ExternalPartitions
from kvtwist.gateway.records import ExternalRecords
from kvtwist.gateway.snapshot_requests import SnapshotRequests
from kvtwist.gateway.start import GatewayStart
from kvtwist.node.atomic_reads.request import ObserveRequests
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.monitoring.responders import Reports
from kvtwist.node.port.access import refusing
from kvtwist.node.requests.backup_server import COPYING
from kvtwist.node.requests.bulk_requests import BulkRequests
from kvtwist.service.parts import Assembly
from kvtwist.service.shared import Environment, Shared
from kvtwist.wire import commands


def assemble(environment: Environment, engine: GroupedEngine) -> Assembly:
    reactor, config, limits = environment.reactor, environment.config, environment.config.limits
    if limits.evictable_bytes_max:
        raise ConfigurationError(
            "with --engine, another database stores the data, and nothing is evicted: leave out "
            "--evictable-bytes-max"
        )
    rules = GatewayRules(environment.member(), config.settings, engine.name)
    cluster = Cluster(environment.member(), (), rules)
    shared = Shared(environment, cluster)
    peers = shared.peers(shared.handshakes.own, shared.handshakes.check_peer)
    records = ExternalRecords(reactor, engine, environment.wall_seconds, environment.random)
    partitions = ExternalPartitions(
        reactor, config.name, engine, records, limits.watch_bytes_max, shared.timeouts.seconds
    )
    router = shared.router(partitions, peers)
    so = f"{config.name} keeps its data in {engine.name}, so"
    return Assembly(
        place=engine.name,
        shared=shared,
        peers=peers,
        admission=shared.admission(peers),
        router=router,
        starter=GatewayStart(
            reactor, cluster, rules, config.settings, records, environment.on_fatal_error
        ),
        responders={
            **BulkRequests(router, partitions, limits).responders(),
            **ObserveRequests(router, partitions.observe).responders(),
            **SnapshotRequests(router, records).responders(),
            commands.Watch: partitions.watch,
            **refusing(COPYING, f"{so} kvtwist makes no backup of it: use the engine's own tools"),
            **refusing(
                (commands.ChangeMap, commands.ReadTopology),
                f"{so} it has no other members: start more gateways with the same --engine",
            ),
        },
        reports=Reports(
            lambda: {"key_count": partitions.key_count, **partitions.node_status()._asdict()},
            partitions.stats,
            partitions.describe,
            partitions.problem,
        ),
        is_engine_full=partitions.in_flight.is_full,
        when_founded=(partitions.start,),
        stop_data=lambda _: partitions.stop(),
    )
