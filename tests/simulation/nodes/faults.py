"""Causes failures of nodes, disks, clients and network during the first part of a run."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from random import Random

from kvtwist.core.address import Address
from kvtwist.core.state.commands import Advance
from kvtwist.errors import KvtwistError, StoreFailed
from kvtwist.node.replication.driving.replica import Replica
from kvtwist.testing.clock import Clock
from kvtwist.testing.connections import SimulatedTransport
from kvtwist.testing.disk import Disk, failed, full
from kvtwist.testing.network import Cut
from kvtwist.testing.trace import Trace
from tests.simulation.nodes.clients import ClientProcess
from tests.simulation.nodes.clones import Clone, rehearse
from tests.simulation.nodes.history import History
from tests.simulation.nodes.invariants import Breakdown, Inspector
from tests.simulation.nodes.lasting import LastingFaults
from tests.simulation.nodes.lone_host import LoneHost
from tests.simulation.nodes.operator import Operator, calm
from tests.simulation.nodes.plan import FAULTS, Plan
from tests.simulation.nodes.rollbacks import Rollbacks
from tests.simulation.nodes.stock import StockProcess
from tests.simulation.nodes.supervised import PORT, SupervisedMachine, swap_ips
from tests.simulation.nodes.unknown_nodes import UnknownNode, forged
from tests.simulation.nodes.watching import STEPS, SWITCH_STEPS
from tests.simulation.nodes.world import World
from tests.simulation.raft.network import SHAPES, between

VISITOR_IP = "10.0.3.1"
"""The address of the client that sends requests after the faults."""
BREAKING_POINTS = ("tick", "step", "collect_writes", "batch_written", "apply", "_carry_out")
"""The methods in which a replica can meet an unexpected error."""
AT_LEAST_ONCE = ("disk_stays_full", "double_fault", "rollback")
"""These seldom have their full effect, so each run whose plan has them tries them."""
SWITCH_BLOWS = (
    *("crash", "crash", "freeze", "fill", "roll back", "lose", "join"),
    *("power_cut", "power_cut", "cut", "replica_stop"),
)
UNSENT_ENTRIES = 100
"""More entries than a group commits during a `Nemesis._reelection`."""
AWAY = ("dead", "dead", "frozen", "cut off", "deaf", "walled in", "walled out", "misadvertised")
"""How a minority can be away while the partitions must work."""


class Nemesis:
    """Causes one of the plan's faults now and then.

    :param inspector: knows all replicas.
    :param addresses: of all nodes. Clients get this list when they start.
    :ivar counts: the number of each fault.
    :ivar still_full: the member whose disk has stayed full after `stop`, if there is one.
    """

    def __init__(
        self,
        plan: Plan,
        clock: Clock,
        random: Random,
        trace: Trace,
        network: World,
        machines: Sequence[SupervisedMachine],
        clients: Sequence[ClientProcess | StockProcess],
        history: History,
        inspector: Inspector,
        addresses: list[Address],
    ) -> None:
        self.counts: Counter[str] = Counter()
        self._addresses = addresses
        self._free_port = PORT + 1
        self._plan = plan
        self._clock = clock
        self._random = random
        self._trace = trace
        self._network = network
        self._machines = machines
        self._clients = clients
        self._history = history
        self._inspector = inspector
        self._unknown_nodes = 0
        self._away: list[SupervisedMachine] = []
        self._is_over = False
        self._cuts = 0
        self._breaking: list[tuple[object, str]] = []
        self._aims: dict[str, bool] = {}
        self._switch_aim = ""
        self._on_removal: Callable[[str], None] | None = None
        self._full: tuple[SupervisedMachine, Disk] | None = None
        self.still_full: SupervisedMachine | None = None
        self.operator = Operator(
            random, network, machines, inspector, self._note, self._in, self._tell_addresses
        )
        self._rollbacks = Rollbacks(random, machines, inspector, self._note, self._in)
        inspector.on_step = self._step

    def begin(self) -> None:
        """Start to cause faults."""
        self.operator.begin()
        if self._plan.prefers_leaders:
            self._in(2.0, self.operator.prefer_leaders)
        if self._plan.switch_seconds:
            self._in(self._plan.switch_seconds * self._random.random(), self._switch_layout)
        if self._plan.faults or self._plan.changes:
            self._later()
        for fault in AT_LEAST_ONCE:
            if fault in self._plan.faults:
                seconds = self._plan.chaos_seconds * self._random.random()
                self._in(seconds, getattr(self, f"_{fault}"))
        for fault in self._plan.once:  # when there are leaders, and time is left
            seconds = self._plan.chaos_seconds * self._random.uniform(0.3, 0.5)
            self._in(seconds, getattr(self, f"_{fault}"))
        if "absence" in self._plan.changes and self._plan.nodes > self._plan.replicas:
            self._in(self._random.random(), lambda: self.operator.absence(until_lost=True))

    def _later(self) -> None:
        seconds = 2 * self._plan.fault_seconds * self._random.random()
        self._clock.after(seconds, self._act)

    def _act(self, _: object) -> None:
        if not self._is_over:
            if self._plan.changes and self._random.random() < 0.3:
                getattr(self.operator, self._random.choice(self._plan.changes))()
            elif self._plan.faults:
                getattr(self, f"_{self._random.choice(self._plan.faults)}")()
            self._later()

    def _note(self, fault: str, who: str, what: object = "") -> None:
        self.counts[fault] += 1
        self._trace.add(fault, who, what)

    def _seconds(self, most: float) -> float:
        """A random duration. Most are short."""
        return 0.02 + most * self._random.random() ** 2

    def _long_seconds(self) -> float:
        """A duration that outlasts all timeouts, and often the other faults."""
        return 3 + 7 * self._random.random()

    def _members(self) -> list[SupervisedMachine]:
        """The machines that should run a member now."""
        return [each for each in self._machines if not each.is_spare]

    def _someone(self) -> SupervisedMachine | None:
        """A running machine. Often it leads a partition, where a fault has more effect."""
        running = [each for each in self._machines if each.is_up and not each.is_frozen]
        leading = self._leading()
        leaders = [each for each in running if each.name in leading]
        if leaders and self._random.random() < 0.3:
            running = leaders
        return self._random.choice(running) if running else None

    def _leading(self) -> set[str]:
        """The names of the nodes that lead a partition."""
        groups = self._inspector.ledger.groups.values()
        return {each.name_of(each.leaders[max(each.leaders)]) for each in groups if each.leaders}

    def _in(self, seconds: float, action: Callable[[], None]) -> None:
        """Call *action* later, unless the faults have ended before."""
        self._clock.after(seconds, lambda _: None if self._is_over else action())

    # -- machines -------------------------------------------------------------------------------

    def _down(self, machine: SupervisedMachine, seconds: float) -> None:
        how = self._random.choice(("killed", "killed", "reset", "power"))
        machine.crash(how)
        start_count = machine.start_count
        self._in(seconds, lambda: machine.start() if machine.start_count == start_count else None)

    def _crash(self) -> None:
        machine = self._someone()
        if machine is not None:
            seconds = self._seconds(4.0)
            self._note("crash", machine.name, round(seconds, 3))
            self._down(machine, seconds)

    def _power_cut(self) -> None:
        """All machines crash at once, and restart in any order."""
        self._note("power_cut", "all")
        for machine in self._machines:
            if machine.is_up and self._random.random() < 0.9:
                self._down(machine, self._seconds(2.0))

    def _rolling_restart(self) -> None:
        """Stop and restart the nodes properly, one after the other."""
        self._note("rolling_restart", "all")
        self._roll(self._members())

    def _roll(self, left: list[SupervisedMachine]) -> None:
        if self._is_over or not left:
            return
        machine, rest = left[0], left[1:]

        def stopped(_: object) -> None:
            self._clock.after(self._seconds(0.5), started)

        def started(_: object) -> None:
            machine.start()
            if not self._is_over:
                self._in(self._seconds(2.0), lambda: self._roll(rest))

        machine.stop().addCallback(stopped)

    def _freeze(self) -> None:
        machine = self._someone()
        if machine is not None:
            self._freeze_for(machine, self._seconds(4.0), "freeze")

    def _leader_freeze(self) -> None:
        """Freeze a leader until another one is elected. After that, it gets the requests in its
        sockets, and still believes to be the leader."""
        leading = self._leading()
        leaders = [each for each in self._machines if each.name in leading]
        running = [each for each in leaders if each.is_up and not each.is_frozen]
        if running:
            machine = self._random.choice(running)
            self._freeze_for(machine, 1.5 + self._seconds(2.0), "leader_freeze")

    def _reelection(self) -> None:
        """A leader freezes with many entries that it has not sent. Its successor's log is
        shorter, and it leads again before their proposals have timed out."""
        machine, inspector = self._someone(), self._inspector
        here = inspector.present(machine.name) if machine else []
        led = [each for each in inspector.leading() if each in here and not each.is_alone]
        if machine is None or not led:
            self._in(0.1, self._reelection)
            return
        old, host = self._random.choice(led), machine.host
        self._note("reelection", machine.name, f"group {old.group}")
        term = old.raft.term
        for _ in range(UNSENT_ENTRIES):
            _propose(old)
        host.freeze()

        def hand_back(looks_left: int) -> None:
            for new in inspector.leading():
                if new.group == old.group and new.raft.term > term:
                    if new is old:
                        return
                    new.hand_over(old.raft.replica)
            if looks_left:
                self._in(0.02, lambda: hand_back(looks_left - 1))

        def wake() -> None:
            if host.is_frozen:
                host.thaw()
            hand_back(50)

        self._in(1.2, wake)

    def _freeze_for(self, machine: SupervisedMachine, seconds: float, fault: str) -> None:
        self._note(fault, machine.name, round(seconds, 3))
        host = machine.host
        host.freeze()
        self._in(seconds, lambda: host.thaw() if host.is_frozen else None)

    def _slow_host(self) -> None:
        machine = self._someone()
        if machine is None:
            return
        host = machine.host
        host.slow_seconds = self._random.choice((0.001, 0.005, 0.02))
        self._note("slow_host", machine.name, host.slow_seconds)
        self._in(self._seconds(3.0), lambda: setattr(host, "slow_seconds", 0.0))

    # -- addresses ------------------------------------------------------------------------------

    def _address(self) -> None:
        """Nodes return at other addresses: one at a free one, two at each other's, or all."""
        how = self._random.choice(("one", "one", "two", "two", "all"))
        members = self._members()
        count = {"one": 1, "two": 2, "all": len(members)}[how]
        those = self._random.sample(members, min(count, len(members)))
        before = [machine.address for machine in those]
        free = [replace(address, port=self._free_port + at) for at, address in enumerate(before)]
        self._free_port += len(those)
        after = before[::-1] if how == "two" else free
        for machine in those:
            machine.crash(self._random.choice(("killed", "reset", "power")))
        for machine, address in zip(those, after, strict=True):
            self._note(f"address: {how}", machine.name, address)
            machine.move(address)
        self.counts["address"] += 1
        self._tell_addresses()
        for machine in those:
            self._in(self._seconds(2.0), machine.start)
        if how == "all":  # a client that runs knows only places where no node is
            for client in self._clients:
                if client.is_up:
                    client.crash()
                    client.start()

    def _new_ips(self) -> None:
        """Two nodes return with each other's IP addresses, and the name server lags."""
        world, members = self._network, self._members()
        if len(members) < 2 or not world.ips:
            return
        pair = self._random.sample(members, 2)
        self._note("new_ips", pair[0].name, pair[1].name)
        stale = world.stale = {each.address.host: each.ip for each in pair}
        for machine in pair:
            machine.crash(self._random.choice(("killed", "reset", "power")))
            self._in(self._seconds(2.0), machine.start)
        swap_ips(*pair)
        self._in(self._long_seconds(), stale.clear)

    def _lookups(self) -> None:
        """For long, lookups are slow, and perhaps find nothing."""
        world = self._network
        if not world.ips:
            return
        seconds = world.lookup_seconds = self._random.choice((0.5, 2.0, 5.0))
        world.fails = self._random.random() < 0.3
        self._note("lookups", "network", (seconds, world.fails))

        def mend() -> None:
            world.lookup_seconds, world.fails = 0.001, False

        self._in(self._long_seconds(), mend)

    def _wrong_advertise(self) -> None:
        """A node restarts with an ``--advertise`` where nothing listens, and stays so for long."""
        machine = self._someone()
        if machine is not None and machine.node.cluster.saved is not None:
            self._note("wrong_advertise", machine.name)
            self._misadvertise(machine)
            self._in(self._long_seconds(), lambda: self._advertise_rightly(machine))

    def _misadvertise(self, machine: SupervisedMachine) -> None:
        machine.advertise(replace(machine.address, port=PORT - 1 - self._machines.index(machine)))

    def _advertise_rightly(self, machine: SupervisedMachine) -> None:
        if machine.config.advertise is not None:
            machine.advertise(None)

    def _tell_addresses(self) -> None:
        """Programs that start from now on get the new addresses in ``--peers``."""
        self._addresses[:] = [machine.address for machine in self._members()]
        for machine in self._members():
            machine.know(self._addresses)

    # -- disks ----------------------------------------------------------------------------------

    def _disk_stall(self) -> None:
        machine = self._someone()
        if machine is not None:
            seconds = self._seconds(3.0)
            self._note("disk_stall", machine.name, round(seconds, 3))
            machine.disk.stalled_until = self._clock.now + seconds

    def _slow_disk(self) -> None:
        """For long, each sync takes long: on one machine, or on all."""
        machine = self._someone()
        if machine is not None:
            those = self._machines if self._random.random() < 0.3 else [machine]
            seconds = self._random.choice((0.1, 0.4, 1.0))
            self._note("slow_disk", " ".join(each.name for each in those), seconds)
            until = self._long_seconds()
            for each in those:
                each.disk.slow_seconds = seconds
                self._in(until, partial(setattr, each.disk, "slow_seconds", 0.0))

    def _disk_failure(self) -> None:
        """The next commit fails. The node stops, and restarts with a working disk."""
        machine = self._someone()
        if machine is not None and machine.disk.problem is None:
            self._note("disk_failure", machine.name)
            machine.disk.problem = failed()

    def _disk_full(self) -> None:
        machine = self._someone()
        if machine is None or machine.disk.problem is not None:
            return
        self._fill(machine, self._seconds(5.0))

    def _fill(self, machine: SupervisedMachine, seconds: float) -> None:
        self._note("disk_full", machine.name, round(seconds, 3))
        problem = machine.disk.problem = full()
        disk = machine.disk

        def has_room() -> None:
            if disk.problem is problem:
                disk.problem = None

        self._in(seconds, has_room)

    def _busy_disks_fill(self) -> None:
        """The leaders' disks fill while durable entries wait for their records, and later ones for
        a commit."""
        self._note("busy_disks_fill", "leaders")
        leading, usual = self._leading(), self._plan.disks

        def fill(machine: SupervisedMachine) -> None:
            if machine.is_up and machine.disk.problem is None:
                machine.disk.stalled_until = self._clock.now + 0.5
                self._fill(machine, 0.6 + self._seconds(1.0))
                led = [each for each in self._inspector.present(machine.name) if each.leads]
                for at, replica in enumerate(led):  # the first commit fails, the next is refused
                    machine.host.callLater(0.2 if at else 0.0, _propose, replica)

        for machine in self._machines:
            if machine.name in leading:
                machine.disk.quality = replace(usual, read_seconds=0.8)
                self._in(0.1 * self._random.random(), partial(fill, machine))
                self._clock.after(0.1, partial(setattr, machine.disk, "quality"), usual)

    def _disk_stays_full(self) -> None:
        """Nobody makes room on one disk. See `stop`."""
        machine = self._someone()
        if machine is not None and machine.disk.problem is None and self._full is None:
            self._note("disk_stays_full", machine.name)
            machine.disk.problem = full()
            self._full = machine, machine.disk

    def _rollback(self) -> None:
        """With a single replica of each partition, no old copy could be replaced."""
        machine = self._someone()
        if machine is not None and self._plan.replicas > 1:
            self._rollbacks.snapshot(machine)

    def _clone(self) -> None:
        """A node of a cloned cluster calls the members, and its namesake restarts meanwhile."""
        with self._inspector.unwatched():
            handshakes = rehearse(self._members(), Random(f"clone {self._plan.seed}"))
        if not handshakes:
            return
        hello = self._random.choice(handshakes)
        self._note("clone", hello.name)
        namesake = next(each for each in self._machines if each.name == hello.name)
        self._in(self._seconds(1.0), lambda: self._down(namesake, 1 + self._seconds(2.0)))
        Clone(
            hello, self._network, self._machines, self._inspector, self._note, self._in
        ).call_all()

    def _lone_host(self) -> None:
        """For a while, the host of a member runs a cluster of its own."""
        if (machine := self._someone()) is not None:
            self._note("lone_host", machine.name)
            self._down(machine, 2 + self._seconds(2.0))
            LoneHost(
                machine, self._network, self._machines, self._inspector, self._note, self._in
            ).start_clients()

    # -- the network ----------------------------------------------------------------------------

    def _cut(self) -> None:
        """Break the network between some nodes, or between nodes and clients."""
        self._cuts += 1
        number = self._cuts
        ips = [each.ip for each in self._machines]
        if len(ips) < 2:
            return
        if self._random.random() < 0.2:
            shape = "clients"
            some = self._random.sample([*range(len(self._clients))], 1 + len(self._clients) // 2)
            nodes = self._random.sample(ips, self._random.randrange(1, len(ips) + 1))
            theirs = [self._clients[at].ip for at in some]
            cut = between(theirs, nodes)  # type: ignore[arg-type]
            if self._random.random() < 0.6:
                cut |= between(nodes, theirs)  # type: ignore[arg-type]
        else:
            shape = self._random.choice((*SHAPES, "deposition"))
            if shape == "deposition":
                leading = self._leading()
                alone = [each.ip for each in self._machines if each.name in leading][:1]
                rest = [ip for ip in ips if ip not in alone]
                cut = between(alone, rest) | between(rest, alone)  # type: ignore[arg-type]
            else:
                cut = SHAPES[shape](ips, self._random)  # type: ignore[arg-type]
        self._network.cuts = cut  # type: ignore[assignment]
        self.counts["cut"] += 1
        self._note(f"cut: {shape}", "network", sorted(cut))
        self._in(self._seconds(5.0), lambda: self._mend(number))

    def _cut_link(self) -> None:
        """For long, a single link between two members is cut."""
        members = self._members()
        if len(members) > 1:
            one, other = (each.ip for each in self._random.sample(members, 2))
            self._cuts += 1
            number = self._cuts
            self._network.cuts = frozenset({(one, other), (other, one)})
            self._note("cut_link", one, other)
            self._in(self._long_seconds(), lambda: self._mend(number))

    def _far(self) -> None:
        """For long, a round trip to one node or to all takes up to 150 ms."""
        ips = [each.ip for each in self._machines]
        those = ips if self._random.random() < 0.5 else [self._random.choice(ips)]
        far = self._network.far = dict.fromkeys(those, self._random.choice((0.02, 0.075)))
        self._note("far", "network", far)
        self._in(self._long_seconds(), far.clear)

    def _one_way(self) -> None:
        """For long, a firewall lets connections of one member pass in one direction only: those
        with one other member, or with all."""
        ip = self._random.choice(self._members()).ip
        others = [each.ip for each in self._members() if each.ip != ip]
        if others and self._random.random() < 0.5:
            others = [self._random.choice(others)]
        is_inward = self._random.random() < 0.5
        walls = frozenset((other, ip) if is_inward else (ip, other) for other in others)
        self._note("one_way", "network", sorted(walls))
        self._raise(walls)

        def tear_down() -> None:
            if self._network.walls is walls:
                self._network.walls = frozenset()

        self._in(self._long_seconds(), tear_down)

    def _raise(self, walls: Cut) -> None:
        self._network.walls = walls
        for caller, to in sorted(walls):
            for transport in self._network.transports(caller, to):
                _reset(transport)

    def _flapping_cut(self) -> None:
        """The network breaks and recovers again and again."""
        self.counts["flapping_cut"] += 1
        for number in range(self._random.randrange(2, 8)):
            self._in(number * self._seconds(1.0), self._cut)

    def _mend(self, number: int) -> None:
        if number == self._cuts:
            self._network.cuts = frozenset()
            self._trace.add("mend", "network")

    def _pair(self) -> tuple[str, str]:
        ips = [each.ip for each in (*self._machines, *self._clients)]
        one = self._random.choice([each.ip for each in self._machines])
        return one, self._random.choice([ip for ip in ips if ip != one])

    def _resets(self) -> None:
        """Reset the connections between two hosts at both ends."""
        one, other = self._pair()
        self._note("resets", one, other)
        for transport in self._network.transports(one, other):
            if self._random.random() < 0.7:
                _reset(transport)

    def _half_open(self) -> None:
        """A connection delivers nothing any more, in one or both directions."""
        one, other = self._pair()
        self._note("half_open", one, other)
        for transport in self._network.transports(one, other):
            if self._random.random() < 0.7:
                transport.loses_data = True
                transport.other.loses_data = self._random.random() < 0.5

    def _late_packets(self) -> None:
        """Some packets are very late for a while."""
        late = self._random.choice((0.05, 0.2, 0.5))
        quality = replace(self._plan.links, late=late, late_seconds=self._seconds(1.0))
        self._note("late_packets", "network", late)
        self._network.quality = quality

        def calm() -> None:
            if self._network.quality is quality:
                self._network.quality = self._plan.links

        self._in(self._seconds(3.0), calm)

    # -- clients --------------------------------------------------------------------------------

    def _client(self) -> ClientProcess | StockProcess | None:
        running = [each for each in self._clients if each.is_up and not each.host.is_frozen]
        return self._random.choice(running) if running else None

    def _client_crash(self) -> None:
        client = self._client()
        if client is not None:
            self._note("client_crash", client.name)
            client.crash()
            self._in(self._seconds(1.0), lambda: None if client.is_up else client.start())

    def _client_freeze(self) -> None:
        client = self._client()
        if client is not None:
            self._note("client_freeze", client.name)
            host, seconds = client.host, self._seconds(3.0)
            host.freeze()
            self._history.put_off(client.name, seconds)
            self._clock.after(seconds, lambda _: host.thaw())

    # -- what others do -------------------------------------------------------------------------

    def _unknown_node(self) -> None:
        """A host that is not a member sends messages in a replica's name (R11)."""
        machine, topology = self._someone(), self._inspector.ledger.topology
        if machine is None or topology is None:
            return
        messages = list(forged(self._inspector.present(machine.name)))
        if messages:
            self._unknown_nodes += 1
            self._note("unknown_node", machine.name, len(messages))
            unknown_node = UnknownNode(
                self._network, f"10.0.9.{self._unknown_nodes}", machine.address
            )
            unknown_node.say(bytes.fromhex(topology.cluster_id), messages)

    # -- moves ----------------------------------------------------------------------------------

    def _replica_stop(self, point: str = "") -> Replica | None:
        """One replica meets an unexpected error. Its node and the other replicas there go on.

        The others of its group have a majority. Otherwise no new replica could take its place.
        """
        running = [
            replica
            for machine in self._machines
            for replica in self._inspector.present(machine.name)
            if not machine.is_frozen
            and self._inspector.is_current(replica)
            and self._inspector.can_spare(replica.group, {replica.raft.replica})
        ]
        if not running:
            return None
        replica = self._random.choice(running)
        point = point or self._random.choice(BREAKING_POINTS)
        self._note("replica_stop", f"group {replica.group}", f"{replica.raft.replica}: {point}")

        def breaks(*_: object) -> None:
            raise Breakdown(f"planted in {point}")

        part = replica if hasattr(replica, point) else replica.applier
        assert hasattr(part, point)
        setattr(part, point, breaks)
        self._breaking.append((part, point))
        self._inspector.will_stop(replica)
        return replica

    def _double_fault(self) -> None:
        """A replica stops, and runs again after the map has given it up. About when its group
        removes it, another replica of the group loses its disk."""
        replica = self._replica_stop("tick")
        if replica is None:
            return
        group, id, inspector = replica.group, replica.raft.replica, self._inspector
        machines = {each.name: each for each in self._machines}
        machine = machines[inspector.ledger.group_of(replica).name_of(id)]

        def restart(looks_left: int) -> None:
            if inspector.must_go(replica) and machine.is_up:
                machine.crash("killed")
                machine.start()
                if self._random.random() < 0.5:
                    self._on_removal = at_removal
                else:
                    self._in(0.3 + 1.2 * self._random.random(), lose_disk)
            elif looks_left:
                self._in(0.05, lambda: restart(looks_left - 1))

        def at_removal(leader: str) -> None:
            rafts = (each.raft for each in inspector.present(leader) if each.group == group)
            if any(id not in each.configuration.voters for each in rafts):
                self._on_removal = None
                lose_disk(leader)

        def lose_disk(leader: str = "") -> None:
            assert inspector.topology is not None
            row = inspector.topology.groups[group] if inspector.is_current(replica) else None
            others = [
                machines[name]
                for name in (row.members if row else ())
                if name not in (machine.name, leader)
                and machines[name].is_up
                and inspector.can_lose(name)
            ]
            if others:
                self._note("double_fault", f"group {group}")
                self.operator.replace(self._random.choice(others))

        restart(60)

    def _aimed_crash(self) -> None:
        """Let replicas move, and crash the node that does a certain step of that: before anything
        of the step has left its memory, or soon after."""
        self._aims[self._random.choice(STEPS)] = self._random.random() < 0.5
        self.operator.join_or_leave()

    def _step(self, name: str, step: str) -> None:
        """A node does this step of a move."""
        if step == "remove" and self._on_removal is not None and not self._is_over:
            self._on_removal(name)
        if step == self._switch_aim and not self._is_over:
            self._switch_aim = ""
            self._disturb_switch(name, step)
        is_at_once = self._aims.pop(step, None)
        if is_at_once is None or self._is_over:
            return
        machine = next(each for each in self._machines if each.name == name)
        start_count = machine.start_count
        delays = self._plan.disks.sync_seconds + 2 * self._plan.links.delay_seconds
        seconds = 0.0 if is_at_once else 2 * delays * self._random.random()

        def crash() -> None:
            if machine.is_up and machine.start_count == start_count:
                self.counts["aimed_crash"] += 1
                self._note(f"aimed_crash: {step}", name)
                self._down(machine, self._seconds(2.0))

        self._in(seconds, crash)

    # -- layouts --------------------------------------------------------------------------------

    def _switch_layout(self) -> None:
        if self._plan.faults and self._random.random() < 0.6:
            self._switch_aim = self._random.choice(SWITCH_STEPS)
        self.operator.switch_layout()
        self._in(2 * self._plan.switch_seconds * self._random.random(), self._switch_layout)

    def _outrun_copy(self) -> None:
        """A node misses writes, and returns with a disk so slow that they outrun its snapshots.
        A blow hits the switch that follows. No seed draws this fault."""
        machine = self._random.choice(self._members())
        self._note("outrun_copy", machine.name)
        if machine.is_up:
            self._down(machine, 1.0)
        machine.disk.slow_seconds = 0.1
        self._in(6.0, partial(setattr, machine.disk, "slow_seconds", 0.0))
        if self._plan.faults:
            self._switch_aim = self._random.choice(SWITCH_STEPS)

    def _disturb_switch(self, name: str, step: str) -> None:
        """Hit the node that does a step, or another one: at once, or soon after."""
        random, plan = self._random, self._plan
        here = next(each for each in self._machines if each.name == name)
        machine, blow = random.choice((here, self._someone() or here)), random.choice(SWITCH_BLOWS)
        delays = plan.disks.sync_seconds + 2 * plan.links.delay_seconds

        def strike() -> None:
            if not machine.is_up or machine.is_frozen:
                return
            self._note(f"aimed at a switch: {step}", machine.name, blow)
            if blow == "crash":
                self._down(machine, self._seconds(3.0))
            elif blow == "freeze":
                self._freeze_for(machine, self._seconds(4.0), "freeze")
            elif blow == "fill" and machine.disk.problem is None:
                self._fill(machine, self._seconds(3.0))
            elif blow == "roll back" and plan.replicas > 1:
                self._rollbacks.snapshot(machine)
            elif blow == "lose" and self._inspector.can_lose(machine.name):
                self.operator.replace(machine)
            elif blow == "join":
                self.operator.join_or_leave()
            elif blow in FAULTS:
                getattr(self, f"_{blow}")()

        self._in(random.choice((0.0, 2 * delays * random.random())), strike)

    # -- the end --------------------------------------------------------------------------------

    def stop(self) -> None:
        """End all faults. Stopped nodes restart, and frozen ones continue. A disk stays full if
        each group has a majority without it."""
        self._is_over = True
        for part, point in self._breaking:
            part.__dict__.pop(point, None)
        self._network.cuts = self._network.walls = frozenset()
        if self._full is not None:
            machine, disk = self._full
            if machine.disk is disk and self.operator.can_retire(machine):
                self.still_full = machine
            else:
                disk.problem = None
        self._network.quality = replace(self._plan.links, late=0.0)
        self._network.calm()
        self._trace.add("calm", "all")
        for machine in self._machines:
            disk = machine.disk
            calm(disk)
            has_failed = isinstance(disk.problem, StoreFailed) and machine.is_up
            if not has_failed and machine is not self.still_full:
                disk.problem = None
            self._advertise_rightly(machine)
            if machine.is_up:
                machine.host.slow_seconds = 0.0
                if machine.host.is_frozen:
                    machine.host.thaw()
            else:
                machine.start()
        self.operator.finish()
        for client in self._clients:
            if not client.is_up:
                client.start()

    def send_away(self) -> None:
        """Remove a minority until `heal`, so that each partition still has a majority."""
        members = self._members()
        few = (min(self._plan.replicas, len(members)) - 1) // 2
        self._away = self._random.sample(members, few)
        ips = [machine.ip for machine in self._away]
        rest = [machine.ip for machine in members if machine not in self._away]
        if self._random.random() < 0.5:
            rest += [client.ip for client in self._clients] + [VISITOR_IP]
        how = self._random.choice(AWAY)
        self._note(f"away: {how}", " ".join(machine.name for machine in self._away))
        if how == "dead":
            for machine in self._away:
                machine.crash(self._random.choice(("killed", "power")))
        elif how == "frozen":
            for machine in self._away:
                if machine.is_up:
                    machine.host.freeze()
        else:
            self._cut_off(how, ips, rest)

    def _cut_off(self, how: str, ips: list[str], rest: list[str]) -> None:
        """The minority runs, but its links with the *rest* fail in one or both directions."""
        if how == "misadvertised":
            for machine in self._away:
                self._misadvertise(machine)
        elif how == "walled in":
            self._raise(between(rest, ips))  # type: ignore[arg-type]
        elif how == "walled out":
            self._raise(between(ips, rest))  # type: ignore[arg-type]
        else:
            cut = between(rest, ips)  # type: ignore[arg-type]
            if how == "cut off":
                cut |= between(ips, rest)  # type: ignore[arg-type]
            self._network.cuts = cut  # type: ignore[assignment]

    def begin_lasting_faults(self) -> LastingFaults:
        members = self._members()
        can_spare = min(self._plan.replicas, len(members)) >= 3
        random = Random(f"lasting {self._plan.seed}")  # the same whatever came before
        faults = LastingFaults(random, self._network, members, can_spare, self._note)
        faults.begin(self._plan.lasting)
        self._tell_addresses()
        return faults

    @property
    def is_minority_away(self) -> bool:
        """Whether some nodes were away when all partitions had to work."""
        return bool(self._away)

    def heal(self) -> None:
        """All nodes are back."""
        self._network.cuts = self._network.walls = frozenset()
        for machine in self._away:
            self._advertise_rightly(machine)
            if not machine.is_up:
                machine.start()
            elif machine.host.is_frozen:
                machine.host.thaw()


def _propose(replica: Replica) -> None:
    """An entry that changes no key."""
    replica.partitions[0].propose(Advance).addErrback(lambda failure: failure.trap(KvtwistError))


def _reset(transport: SimulatedTransport) -> None:
    """Reset a connection at both ends."""
    transport.loses_data = transport.other.loses_data = True
    transport.reset_soon()
    transport.other.reset_soon()
