"""A node with a disk: Raft replicas, the control plane that moves them, and transactions."""

from __future__ import annotations

import hashlib
from collections.abc import Callable

from twisted.internet.defer import Deferred

from kvtwist.core.cluster.bootstrap import BootstrapRules, JoinRules
from kvtwist.core.state.changes import NodeHistory
from kvtwist.errors import KvtwistError
from kvtwist.node.atomic_reads.holds import Holds
from kvtwist.node.atomic_reads.request import ObserveRequests
from kvtwist.node.controller.controller import Controller
from kvtwist.node.eviction.durable import durable_evictor
from kvtwist.node.membership.bootstrap import Bootstrap
from kvtwist.node.membership.cluster import Cluster
from kvtwist.node.membership.join import Join, Rejoin
from kvtwist.node.membership.liveness import NodeLiveness
from kvtwist.node.membership.peers import Peers
from kvtwist.node.membership.revocations import Revocations
from kvtwist.node.membership.rollback_detector import RollbackDetector
from kvtwist.node.membership.versions import MemberVersions
from kvtwist.node.monitoring.durable import DurableReports
from kvtwist.node.monitoring.responders import Reports
from kvtwist.node.port.hello import MemberGreeter
from kvtwist.node.replication.host import ReplicaHost
from kvtwist.node.replication.messaging.transport import RaftTransport
from kvtwist.node.replication.raft_partitions import RaftPartitions
from kvtwist.node.replication.readiness import Readiness
from kvtwist.node.requests.backup_server import BackupServer
from kvtwist.node.requests.bulk_requests import BulkRequests
from kvtwist.node.requests.range_changes import RangeChanges
from kvtwist.node.requests.watches import Watches
from kvtwist.node.transactions.backup_pauses import Pauses
from kvtwist.node.transactions.coordinator import Coordinator
from kvtwist.service.parts import Assembly, RaftParts
from kvtwist.service.shared import Environment, Shared, Starter
from kvtwist.storage.directory import DataDirectory, RolledBack
from kvtwist.storage.opening import OpenStorage
from kvtwist.wire import commands


def assemble(
    environment: Environment,
    open_storage: OpenStorage,
    on_rolled_back: Callable[[str], None],
    rolled_back: str = "",
) -> Assembly:
    """:param on_rolled_back: called with the evidence that the data directory is an old copy. Then
        assemble the node again, with that evidence as *rolled_back*.
    :raises ConfigurationError: when the data directory does not fit the configuration.
    :raises StorageError: when the data directory cannot be used.
    """
    reactor, config, limits = environment.reactor, environment.config, environment.config.limits
    assert config.data_dir is not None
    storage = open_storage(reactor, config.data_dir, config.name, environment.identity)
    directory, store = storage.directory, storage.store
    try:
        if rolled_back:
            directory.save_rolled_back(RolledBack(rolled_back, _another_identity(environment)))
        cluster, rules = _cluster(environment, directory)
        revocations = Revocations(cluster, storage, environment.tls)
        directory.engine.resize_cache(limits.cache_bytes)
        store.keep_reserve(limits.free_bytes_min)
    except KvtwistError:
        directory.close()
        raise
    shared = Shared(environment, cluster)
    events, handshakes, seconds = shared.events, shared.handshakes, shared.seconds

    # The other members.
    rollback_detector = RollbackDetector(
        cluster,
        handshakes,
        None if cluster.rolled_back else directory,
        int(_another_identity(environment)[:16], 16),
        config.dismiss,
        on_rolled_back,
        lambda: peers.check(),
        lambda is_numbered: host.sync(is_numbered),
        seconds,
    )
    peers: Peers = shared.peers(
        lambda: revocations.added_to(rollback_detector.handshake()), rollback_detector.check_peer
    )
    peers.on_handshake = revocations.greeted
    peers.on_change(rollback_detector.clones.link_changed)
    versions = MemberVersions(cluster, peers, handshakes.support)
    start_count = directory.record.start_count
    liveness = NodeLiveness(
        config.name, cluster.me.identity, start_count, events, seconds, environment.random
    )
    transport = RaftTransport(config.name, peers, events, liveness, rollback_detector, seconds)

    # The replicas, and the control plane.
    host: ReplicaHost = ReplicaHost(
        reactor,
        config.name,
        storage=storage,
        transport=transport,
        liveness=liveness,
        rollback_detector=rollback_detector,
        write_batch=shared.write_batch,
        on_fatal_error=environment.on_fatal_error,
        seconds=seconds,
        random=environment.random,
        events=events,
        versions=versions,
        history=NodeHistory(limits.watch_bytes_max),
    )
    controller = Controller(
        reactor,
        cluster=cluster,
        peers=peers,
        storage=storage,
        host=host,
        liveness=liveness,
        versions=versions,
        revocations=revocations,
        events=events,
        on_fatal_error=environment.on_fatal_error,
        seconds=seconds,
        first_layout=config.groups,
        spread_bytes=limits.shared_log_bytes_max,
    )
    readiness = Readiness(config.name, host)
    host.on_tick = controller.tick
    if config.http is not None:  # nothing else shows it
        host.after_tick = readiness.tick
    liveness.send = controller.send_swim

    # The data path.
    partitions = RaftPartitions(reactor, config.name, host, store, transport)
    evictor = durable_evictor(reactor, host, partitions, store, limits.evictable_bytes_max)
    router = shared.router(partitions, peers, host.is_alive)
    coordinator = Coordinator(config.name, router, partitions, versions)
    router.transactions = coordinator
    host.on_transactions = coordinator.look
    holds = Holds(reactor, partitions, coordinator.ages)
    backups = BackupServer(reactor, router, partitions, limits.backups_max, seconds)
    store.on_full(backups.stop)

    def stop_data(why: KvtwistError) -> Deferred[None]:
        controller.stop()
        coordinator.stop()
        holds.stop()
        evictor.stop()
        stopping = revocations.stop()
        return host.stop(why).addCallback(lambda _: stopping)

    admission = shared.admission(peers)
    greeter = MemberGreeter(
        cluster, handshakes, admission, liveness, rollback_detector, transport, revocations
    )
    reports = DurableReports(
        host, store, liveness, rollback_detector, coordinator, events, environment.wall_seconds
    )
    return Assembly(
        place=str(config.data_dir),
        shared=shared,
        peers=peers,
        admission=admission,
        router=router,
        is_engine_full=partitions.is_disk_behind,
        starter=_starter(shared, rules, peers, directory),
        responders={
            commands.RaftMessages: transport.receive,
            **host.responders(),
            **controller.responders(),
            **coordinator.responders(),
            **BulkRequests(router, partitions, limits, has_log=True).responders(),
            **ObserveRequests(router, holds.observe).responders(),
            **Watches(reactor, router, partitions, shared.timeouts).responders(),
            **RangeChanges(router, partitions).responders(),
            **Pauses(router, coordinator).responders(),
            **backups.responders(),
            commands.BackupDone: reports.backup_done,
        },
        reports=Reports(
            lambda: reports.status() | controller.status(),
            host.stats,
            host.describe,
            host.problem,
            liveness.suspects,
            lambda: host.disk_speeds.fixed_sync_ms,
            reports.syncs,
            host.is_switch_stuck,
            readiness.why_behind,
            host.copying,
            evictor.stats,
        ),
        when_founded=(
            shared.arrival.warn_of_options,
            host.start,
            controller.start,
            greeter.follow,
            revocations.start,
        ),
        when_changed=(transport.follow, greeter.follow),
        before_stop=lambda: Deferred.fromCoroutine(host.hand_over()),
        stop_data=stop_data,
        raft=RaftParts(greeter, transport.connections, reports, revocations),
    )


def _cluster(
    environment: Environment, directory: DataDirectory
) -> tuple[Cluster, BootstrapRules | JoinRules]:
    """The cluster as the data directory knows it, and the rules by which the node gets there."""
    config, restored = environment.config, directory.record.restored
    directory.check_partitions(config.settings.partitions)
    directory.check_security(environment.tls is not None, config.insecure)
    if restored and directory.topology is None:
        config.check_restored()
        directory.start_restored(int(environment.wall_seconds() * 1e6))
    me, peers, saved = (
        environment.member(directory.record.identity),
        config.peers,
        directory.topology,
    )
    rules: BootstrapRules | JoinRules
    evidence = ""
    if directory.rolled_back and saved is not None:  # it joins again, with a new identity
        me = environment.member(directory.rolled_back.identity)
        others = (each.address for each in saved.members if each.name != config.name)
        peers, saved, evidence = tuple({*peers, *others}), None, directory.rolled_back.evidence
        rules = JoinRules(me, peers, config.settings)
    elif config.joins and saved is None:
        rules = JoinRules(me, peers, config.settings, is_initial=me.address in peers)
    else:
        rules = BootstrapRules(
            me,
            peers,
            config.settings,
            record=saved.bootstrap_record if saved is not None else None,
            restored=restored.tagged_digest if restored else "",
            data_dir=str(config.data_dir),
            waits=config.bootstrap_wait_seconds > 0,
        )
    cluster = Cluster(
        me,
        peers,
        rules,
        zone=config.zone,
        saved=saved,
        save_first_map=directory.save_first_map,
        rolled_back=evidence,
        first_policy=directory.first_policy,
    )
    if saved is not None or isinstance(rules, JoinRules):
        cluster.check_reachable()
    return cluster, rules


def _starter(
    shared: Shared, rules: BootstrapRules | JoinRules, peers: Peers, directory: DataDirectory
) -> Starter:
    environment, cluster, support = shared.environment, shared.cluster, shared.handshakes.support
    reactor, config, fail = environment.reactor, environment.config, environment.on_fatal_error
    if isinstance(rules, BootstrapRules):
        shared.handshakes.when_member_calls(rules.note_member)
        wait_seconds = config.bootstrap_wait_seconds
        return Bootstrap(reactor, cluster, rules, peers, fail, config.join, wait_seconds)
    if (old_map := directory.topology) is not None:
        return Rejoin(reactor, cluster, rules, peers, support, old_map, shared.uptime_ms, fail)
    return Join(reactor, cluster, rules, peers, support, config.replace, fail)


def _another_identity(environment: Environment) -> str:
    """It differs also if a VM snapshot has brought back the state of the random numbers."""
    seed = f"{environment.identity} {environment.random()} {environment.wall_seconds()}"
    return hashlib.sha256(seed.encode()).hexdigest()[:32]
