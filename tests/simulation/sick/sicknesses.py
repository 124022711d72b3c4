"""The rows of the matrix.

Each is a generator that gets a `tests.simulation.sick.cell.Cell`. It prepares up to its first
``yield``, which is the onset. Each later one yields the seconds until its next step.
"""

from collections.abc import Callable
from io import BytesIO, StringIO
from itertools import count, cycle
from pathlib import Path
from typing import NamedTuple

from twisted.internet.defer import ensureDeferred

from kvtwist.cli.files.backup import backup as back_up
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.errors import KvtwistError
from kvtwist.testing import disk
from tests.cluster import ip_of
from tests.inside import partitions_of

MIB = 1 << 20
CAPACITY_BYTES = 1 << 32
FOR_EVER = 1e9
THROTTLE_SECONDS = 0.1

SICK, LINK, UNCURED, HEALTHY, EQUAL = "sick", "link", "uncured", "healthy", "equal"
RETURN = "return"
"""The kinds of rows. ``checks.py`` has the rules of each."""


class Row(NamedTuple):
    """:ivar cause: a pattern that status must show. ``NODE`` stands for the sick node.
    :ivar severe: from this severity on, the sickness would fail calls, so `cause` applies.
    :ivar noticed_from: below this severity, a sick leader may stay, so a few calls may fail.
    :ivar has_cores: whether the work of the nodes takes time.
    :ivar handovers: for a `RETURN`, how often the leadership leaves the sick node or returns.
    """

    steps: Callable
    kind: str
    cause: str = ""
    severe: float = 0.0
    noticed_from: float = 0.0
    seconds: float = 15.0
    calls_per_second: float = 30.0
    value_bytes: int = 5000
    has_cores: bool = False
    capacity_bytes: int = 0
    handovers: int = 0


ROWS: dict[str, Row] = {}


def row(kind, cause="", **options):
    def add(steps):
        ROWS[steps.__name__.replace("_", "-")] = Row(steps, kind, cause, **options)
        return steps

    return add


def _pause(host, pause_seconds, every_seconds):
    def freeze(_):
        host.freeze()
        host.network.clock.after(pause_seconds, lambda _: host.thaw())
        host.network.clock.after(every_seconds, freeze)

    freeze(None)


def _throttle(host, share):
    _pause(host, (1 - share) * THROTTLE_SECONDS, THROTTLE_SECONDS)


def _cut(cell, ips):
    here = ip_of(cell.sick)
    cell.network.cuts |= {pair for ip in ips for pair in ((here, ip), (ip, here))}


def _go_cold(cell):
    for number in cell.cluster.nodes:
        cell.cluster.go_cold(number)


# -- the process ----------------------------------------------------------------------------------


@row(SICK, "NODE does not answer")
def dead(cell):
    yield
    cell.cluster.crash(cell.sick)


@row(SICK)
def crash_loop(cell):
    yield
    while True:
        cell.cluster.crash(cell.sick)
        yield 1
        cell.start(cell.sick)
        yield cell.between(8, 4)


@row(SICK)
def power_loop(cell):
    yield
    while True:
        cell.host(cell.sick).die("power")
        del cell.cluster.nodes[cell.sick]
        cell.cluster.disks[cell.sick].crash()
        yield 1
        cell.start(cell.sick)
        yield cell.between(8, 4)


@row(SICK)
def short_pauses(cell):
    yield
    _pause(cell.host(cell.sick), cell.between(0.3, 0.4), cell.between(1, 0.55))


@row(SICK)
def long_pauses(cell):
    yield
    _pause(cell.host(cell.sick), cell.between(0.6, 2), 5)


@row(SICK, "NODE (is starved of CPU time|gets only)", severe=0.5, has_cores=True)
def cpu_limit(cell):
    yield
    cell.cores[cell.sick].slowness = 1
    _throttle(cell.host(cell.sick), cell.between(0.3, 0.01))


def _slow_down_core(cell, number, slowness):
    """A slower core is no smaller share of one."""
    core = cell.cores[number]
    core.slowness, core.is_shared = slowness, False


@row(SICK, has_cores=True, value_bytes=100)
def slower_core(cell):
    yield
    _slow_down_core(cell, cell.sick, cell.between(5, 20))


@row(UNCURED, has_cores=True, value_bytes=100, calls_per_second=300, seconds=12)
def overloaded_slower_core(cell):
    yield
    _slow_down_core(cell, cell.sick, cell.between(15, 25))


# -- the disk -------------------------------------------------------------------------------------


@row(SICK, "the syncs of NODE take", severe=0.5)
def slow_syncs(cell):
    yield
    cell.cluster.disks[cell.sick].slow_seconds = cell.between(0.08, 2)


@row(SICK, "the syncs of NODE take")
def hung_syncs(cell):
    yield
    cell.cluster.disks[cell.sick].stalled_until = FOR_EVER


@row(SICK)
def stalling_syncs(cell):
    yield
    while True:
        cell.cluster.disks[cell.sick].stalled_until = cell.clock.now + cell.between(0.5, 1.5)
        yield 3


@row(SICK, "the disk of NODE reads only|a read of NODE has", severe=0.5)
def slow_reads(cell):
    _go_cold(cell)
    yield
    cell.cluster.disks[cell.sick].record_seconds = cell.between(0.005, 1)


@row(SICK, "a read of NODE has")
def hung_reads(cell):
    _go_cold(cell)
    yield
    cell.cluster.disks[cell.sick].record_seconds = FOR_EVER


@row(SICK, "NODE cannot write")
def full_disk(cell):
    yield
    cell.cluster.disks[cell.sick].problem = disk.full()


@row(SICK, "NODE.{0,30} low on disk space", capacity_bytes=CAPACITY_BYTES)
def low_disk(cell):
    yield
    cell.cluster.disks[cell.sick].foreign_bytes = CAPACITY_BYTES - int(cell.between(64, 8) * MIB)


# -- a replay -------------------------------------------------------------------------------------

_REPLAY = {"cause": "NODE is replaying", "value_bytes": 100, "seconds": 12.0}


def _miss_deletes(cell):
    """Take the sick node down, and let it miss too little for a copy."""
    keys = [b"old-%d" % number for number in range(4000)]
    cell.wait(cell.client.put_many({b"large-%d" % at: bytes(1 << 16) for at in range(320)}))
    cell.wait(cell.client.put_many(dict.fromkeys(keys, b"")))
    cell.network.run(3)
    cell.cluster.crash(cell.sick)
    for first in range(0, len(keys), 200):
        cell.wait(cell.client.delete_many(keys[first : first + 200]))


def _replay(cell):
    """Late results of reads stand for a replay of many more entries, on a disk that is fast."""
    cell.start(cell.sick)
    cell.cluster.go_cold(cell.sick)
    late_seconds = cell.between(0.25, 0.4)
    cell.cluster.disks[cell.sick].quality = disk.DiskQuality(late=1.0, late_seconds=late_seconds)


def _leader_and_follower(cell):
    hosts = {each: partitions_of(cell.cluster.nodes[each])._host for each in cell.others}
    return sorted(hosts, key=lambda each: -hosts[each].node_status().leads)


@row(SICK, **_REPLAY)
def replay(cell):
    _miss_deletes(cell)
    yield
    _replay(cell)


@row(SICK, **_REPLAY)
def replay_beside_slow_sync(cell):
    _miss_deletes(cell)
    yield
    _replay(cell)
    yield cell.random.uniform(2, 4)
    _, follower = _leader_and_follower(cell)
    cell.cluster.disks[follower].stalled_until = cell.clock.now + 0.5


@row(SICK, **_REPLAY)
def replay_wins_election(cell):
    """It gets the longest log, and then the leader pauses."""
    _miss_deletes(cell)
    yield
    _replay(cell)
    yield cell.random.uniform(1, 2)
    leader, follower = _leader_and_follower(cell)
    with cell.network.cut(ip_of(leader), ip_of(follower)):
        yield 0.4
        cell.host(leader).freeze()
        yield 1.2
    cell.host(leader).thaw()


@row(SICK, **_REPLAY)
def restart_during_replay(cell):
    """It has stored all entries, and so misses none at its second start."""
    _miss_deletes(cell)
    _replay(cell)
    cell.network.run(1)
    _, follower = _leader_and_follower(cell)
    cell.cluster.disks[follower].stalled_until = cell.clock.now + 0.5
    cell.wait(cell.client.put_many({b"%d" % number: b"" for number in range(40)}))
    cell.network.run(0.3)
    cell.cluster.crash(cell.sick)
    yield
    _replay(cell)


# -- the link -------------------------------------------------------------------------------------

_SLOW_LINK = "the link of NODE|pings to NODE take|NODE (is too far|.{0,40}falls silent again)"


@row(SICK, "NODE has no contact with")
def cut_from_peers(cell):
    yield
    _cut(cell, map(ip_of, cell.others))


@row(SICK, "no contact with")
def cut_to_one_peer(cell):
    yield
    _cut(cell, [ip_of(cell.others[0])])


@row(SICK)
def cut_to_clients(cell):
    yield
    _cut(cell, cell.client_ips)


@row(LINK, _SLOW_LINK, severe=0.6, seconds=30)
def narrow_link(cell):
    yield
    cell.network.slow_hosts[ip_of(cell.sick)] = cell.between(125_000, 10_000)


@row(LINK, _SLOW_LINK, severe=0.6, seconds=30, calls_per_second=12, value_bytes=30_000)
def narrow_link_large_values(cell):
    """3 Mbit/s, which four or five busy connections share, are near the middle."""
    yield
    cell.network.slow_hosts[ip_of(cell.sick)] = cell.between(190_000, 40_000)


@row(LINK, _SLOW_LINK, seconds=30)
def long_delay(cell):
    """It grows in steps, because one long gap would end the leadership as a silence."""
    yield
    for step in (1, 2, 3):
        cell.network.far[ip_of(cell.sick)] = cell.between(0.26, 0.6) * step / 3
        yield 0.3


@row(LINK, seconds=20)
def short_delay(cell):
    yield
    cell.network.far[ip_of(cell.sick)] = cell.between(0.05, 0.2)


@row(LINK, _SLOW_LINK, severe=0.9, noticed_from=0.8, seconds=30)
def lossy_link(cell):
    """Below a loss of 14 %, too few pings are slow for the link judge."""
    yield
    cell.network.losses[ip_of(cell.sick)] = cell.between(0.03, 0.2)


@row(UNCURED)
def wrong_mtu(cell):
    yield
    cell.network.wrong_mtu.add(ip_of(cell.sick))


# -- a narrow link that is enough for the usual load ----------------------------------------------


def _prefer(cell, number):
    cell.wait(cell.client.change_map("set", "leaders", f"node:node-{number}"))
    cell.network.run(4)


def _crowd(cell, number, bytes_per_second):
    """For six seconds, send the leader *number* more than its narrow link carries."""
    cell.network.slow_hosts[ip_of(number)] = bytes_per_second
    for turn in range(60):
        value = bytes(int(bytes_per_second / 5))
        cell.bulk_clients[turn % 3].put(b"crowd-%d" % turn, value).addErrback(_ignore)
        yield 0.1


_RETURN = {"calls_per_second": 5, "value_bytes": 100}


@row(RETURN, handovers=2, seconds=400, **_RETURN)
def crowded_once(cell):
    """The mildest link has 12 Mbit/s."""
    _prefer(cell, cell.sick)
    yield
    yield from _crowd(cell, cell.sick, cell.between(1_500_000, 200_000))


@row(RETURN, handovers=1, seconds=400, **_RETURN)
def crowded_beside_readers(cell):
    """Nothing much is written, but the reads alone would be too much for the link."""
    _prefer(cell, cell.sick)
    rate = cell.between(200_000, 60_000)
    cell.wait(cell.client.put(b"page", bytes(int(rate / 2))))
    yield
    yield from _crowd(cell, cell.sick, rate)
    for turn in count():
        cell.bulk_clients[turn % 3].get(b"page").addErrback(_ignore)
        yield 0.25


@row(RETURN, handovers=3, seconds=800, **_RETURN)
def crowded_again(cell):
    """The second crowd comes after its return, and as much quiet follows."""
    _prefer(cell, cell.sick)
    yield
    for _ in range(2):
        yield from _crowd(cell, cell.sick, cell.between(400_000, 100_000))
        yield 400


# -- two sick nodes -------------------------------------------------------------------------------


@row(SICK, "a read of NODE has")
def hung_reads_beside_a_slow_link(cell):
    """The node with the link has led before, and has handed over."""
    first = cell.others[1]
    _prefer(cell, first)
    for pause_seconds in _crowd(cell, first, 400_000):
        cell.network.run(pause_seconds)
    cell.network.run(15)
    _prefer(cell, cell.sick if cell.plan.place == "leader" else cell.others[0])
    _go_cold(cell)
    yield
    cell.cluster.disks[cell.sick].record_seconds = FOR_EVER


@row(UNCURED)
def cpu_limit_and_slow_syncs(cell):
    yield
    _throttle(cell.host(cell.sick), 0.05)
    cell.cluster.disks[cell.others[0]].slow_seconds = cell.between(0.1, 0.2)


@row(UNCURED)
def slow_reads_and_delay(cell):
    _go_cold(cell)
    yield
    cell.cluster.disks[cell.sick].record_seconds = cell.between(0.05, 0.2)
    cell.network.far[ip_of(cell.others[0])] = 0.05


@row(UNCURED)
def slow_syncs_and_pauses(cell):
    yield
    cell.cluster.disks[cell.sick].slow_seconds = cell.between(0.5, 2)
    _pause(cell.host(cell.others[0]), 0.3, 1)


# -- no sick node ---------------------------------------------------------------------------------


def _ignore(failure):
    failure.trap(KvtwistError)


def _repeat(cell, call):
    """Make one call after the other, until the run ends."""

    async def repeat():
        while True:
            await call().addErrback(_ignore)

    ensureDeferred(repeat()).addErrback(cell.bugs.append)


@row(HEALTHY)
def none(cell):
    yield


@row(HEALTHY, seconds=30)
def followers_pause_in_turn(cell):
    """A majority always answers."""
    _prefer(cell, cell.sick)
    yield
    for number in cell.others:
        _pause(cell.host(number), cell.between(0.55, 0.7), 1.6)
        yield 0.8


@row(HEALTHY, seconds=30)
def followers_are_cut_off_in_turn(cell):
    """The same with their links."""
    _prefer(cell, cell.sick)
    yield
    seconds = cell.between(0.55, 0.6)
    for number in cycle(cell.others):
        others = [ip_of(each) for each in cell.cluster.nodes if each != number]
        with cell.network.cut(ip_of(number), others[0]), cell.network.cut(ip_of(number), others[1]):
            yield seconds
        yield 1.2 - seconds


@row(HEALTHY, has_cores=True, value_bytes=100, calls_per_second=300, seconds=12)
def equal_overload(cell):
    """With a shared log, the leader is by far the busiest."""
    yield
    for number in cell.cores:
        _slow_down_core(cell, number, cell.between(10, 25))


@row(HEALTHY, has_cores=True, value_bytes=100, seconds=10)
def bulk_load(cell):
    yield
    for number in cell.cores:
        _slow_down_core(cell, number, 10)
    value = bytes(int(cell.between(100, 10_000)))
    for job in range(4):
        keys = [b"bulk-%d-%d" % (job, at) for at in range(300)]
        _repeat(cell, lambda keys=keys: cell.client.put_many(dict.fromkeys(keys, value)))


@row(HEALTHY, seconds=10)
def huge_values(cell):
    yield
    cell.network.bytes_per_second = cell.between(100, 5) * MIB
    for number in count():
        cell.client.put(b"huge-%d" % (number % 2), bytes(16 * MIB)).addErrback(_ignore)
        yield 2.5


@row(HEALTHY, seconds=15)
def backup(cell):
    """Cold disks read all records again and again, over links of 8 Mbit/s or more."""
    _go_cold(cell)
    yield
    cell.network.bytes_per_second = cell.between(20, 1) * MIB
    for each in cell.cluster.disks.values():
        each.record_seconds = cell.between(0.0001, 0.001)
    _repeat(cell, lambda: ensureDeferred(_back_up(cell.client)))


async def _back_up(client):
    printer, progress = Printer(as_json=True), ProgressLine(StringIO())
    printer.object = printer.error = lambda *_: None
    await back_up(client._kv.reactor, client, printer, Path("-"), False, 0, progress, BytesIO())


@row(HEALTHY)
def distant_regions(cell):
    """The leader is in the far one, or all are as far apart."""
    yield
    far = cell.between(0.02, 0.24)
    near = cell.random.choice((0.005, far / 2))
    cell.network.far = {ip_of(each): near for each in cell.others} | {ip_of(cell.sick): far - near}


_EQUAL = {"seconds": 70.0, "calls_per_second": 10}


@row(EQUAL, **_EQUAL)
def equal_syncs(cell):
    yield
    for each in cell.cluster.disks.values():
        each.slow_seconds = cell.between(0.1, 0.5)


@row(EQUAL, **_EQUAL)
def equal_reads(cell):
    _go_cold(cell)
    yield
    for each in cell.cluster.disks.values():
        each.record_seconds = cell.between(0.05, 0.6)


@row(EQUAL, seconds=70.0, calls_per_second=16, value_bytes=2500)
def equal_links(cell):
    """No value takes so long that it would cause an election."""
    yield
    cell.network.bytes_per_second = cell.between(26_000, 19_000)


@row(EQUAL, **_EQUAL)
def equal_links_in_bursts(cell):
    """Each burst ends before another leader can show that its link is no better."""
    yield
    cell.network.bytes_per_second = rate = cell.between(400_000, 50_000)
    while True:
        for number in range(40):
            cell.client.put(b"burst-%d" % number, bytes(int(rate / 8))).addErrback(_ignore)
            yield 0.05
        yield 120
