"""A ``--memory`` node: one unreplicated state machine for each partition that it owns."""

from __future__ import annotations

import secrets
from functools import partial

from kvtwist.core.cluster.bootstrap import BootstrapRules
from kvtwist.core.state.changes import NodeHistory
from kvtwist.errors import KvtwistError
from kvtwist.node.atomic_reads.partitions import observe_memory
from kvtwist.node.atomic_reads.request import ObserveRequests
from kvtwist.node.eviction.memory import memory_evictor
from kvtwist.node.membership.bootstrap import Bootstrap
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.reachability import Reachability
from kvtwist.node.monitoring.responders import Reports
from kvtwist.node.partitions.memory import MemoryPartitions
from kvtwist.node.partitions.memory_bulk import MemoryBulk
from kvtwist.node.port.access import refusing
from kvtwist.node.requests.backup_server import COPYING
from kvtwist.node.requests.bulk_requests import BulkRequests
from kvtwist.node.requests.range_changes import RangeChanges
from kvtwist.node.requests.watches import Watches
from kvtwist.service.parts import Assembly
from kvtwist.service.shared import Environment, Shared

FIRST_REVISION_BITS = 52
"""The first version in a partition in memory is a random number of so many bits. So versions from
before a restart match nothing. They stay exact in JSON, whose numbers have 53 bits."""


def bootstrap_rules(environment: Environment) -> BootstrapRules:
    """:raises ConfigurationError: when the node is not among the founders."""
    config = environment.config
    waits = config.bootstrap_wait_seconds > 0
    return BootstrapRules(environment.member(), config.founders, config.settings, waits=waits)


def assemble(environment: Environment) -> Assembly:
    reactor, config, limits = environment.reactor, environment.config, environment.config.limits
    rules = bootstrap_rules(environment)
    cluster = Cluster(environment.member(), config.peers, rules)
    shared = Shared(environment, cluster)
    peers = shared.peers(shared.handshakes.own, shared.handshakes.check_peer)
    reachability = Reachability(reactor, config.name, peers, shared.events)
    partitions = MemoryPartitions(
        reactor,
        config.name,
        partial(secrets.randbits, FIRST_REVISION_BITS),
        shared.seconds,
        limits.data_bytes_max,
        NodeHistory(limits.watch_bytes_max),
    )
    evictor = memory_evictor(reactor, partitions, config.settings.partitions, limits)

    def stop_data(_: KvtwistError) -> None:
        evictor.stop()
        partitions.stop()

    router = shared.router(partitions, peers)
    return Assembly(
        place="memory only",
        shared=shared,
        peers=peers,
        admission=shared.admission(peers),
        router=router,
        starter=Bootstrap(
            reactor,
            cluster,
            rules,
            peers,
            environment.on_fatal_error,
            wait_seconds=config.bootstrap_wait_seconds,
        ),
        responders={
            **BulkRequests(router, partitions, limits, MemoryBulk(partitions)).responders(),
            **ObserveRequests(router, partial(observe_memory, partitions)).responders(),
            **Watches(reactor, router, partitions, shared.timeouts).responders(),
            **RangeChanges(router, partitions).responders(),
            # Without a log, a copy has no position to go on from.
            **refusing(
                COPYING, "a cluster in memory cannot be backed up: only clusters on disk can"
            ),
        },
        reports=Reports(
            lambda: {"key_count": partitions.key_count},
            partitions.stats,
            eviction=evictor.stats,
        ),
        when_founded=(shared.arrival.warn_of_options, partitions.start, reachability.start),
        before_stop=reachability.stop,
        stop_data=stop_data,
    )
