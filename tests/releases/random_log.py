"""Applies a random log to two partitions, and prints each entry, its answer and the digests.

It runs with the last release too, so it uses only the commands of that release.
"""

import sys
from random import Random

from kvtwist.core.state import entries
from kvtwist.core.state.answers import SessionOpened, Voted, Written
from kvtwist.core.state.changes import NodeHistory
from kvtwist.core.state.commands import Expire, OpenSession, VersionCondition, Write
from kvtwist.core.state.joint import JointCommit
from kvtwist.core.state.machine import StateMachine
from kvtwist.core.state.operations import Delete, Get, Increment, Put, Touch
from kvtwist.core.state.partition_state import PartitionState
from kvtwist.core.state.records import ABSENT, EXISTS, KEEP_TTL
from kvtwist.core.state.steps import ABORT, Commit, Part, Prepare, Resolve

KEYS = ([b"a", b"b", b"e", b"f"], [b"c", b"d", b"g", b"h"])
VALUES = (b"", b"7", b"-1", b"07", b"text", str(2**63 - 1).encode(), b"x" * 20_000)


class Log:
    def __init__(self, seed):
        self.random = Random(seed)
        self.machines = [StateMachine(PartitionState(1)) for _ in KEYS]
        history = NodeHistory(1 << 30)
        for number, machine in enumerate(self.machines):
            machine.history = history.begin(number, 0)
        self.index = self.now_ms = self.seq = 0
        self.sessions, self.prepared = [[0], [0]], []

    def version(self, number, key):
        record = self.machines[number].get(key)
        return self.random.choice([ABSENT, EXISTS, 3, *[record[1] if record else ABSENT] * 9])

    def operation(self, number):
        choice = self.random.choice
        key, ttl_ms = choice(KEYS[number]), choice([0, 0, 5, 50, KEEP_TTL])
        version = choice([None, None, self.version(number, key)])
        put = Put(key, choice(VALUES), ttl_ms, version)
        increment = Increment(key, choice([1, -5, 2**63 - 1]), ttl_ms)
        return choice(
            [put, put, Delete(key, version), increment, Get(key), Touch(key, ttl_ms, version)]
        )

    def part(self, number, condition_count, operation_count, positions=None):
        keys = self.random.choices(KEYS[number], k=condition_count)
        return Part(
            tuple(VersionCondition(key, self.version(number, key)) for key in keys),
            tuple(self.operation(number) for _ in range(operation_count)),
            positions or tuple(range(condition_count + operation_count)),
        )

    def whose(self, number):
        """Some are retries."""
        self.seq += 1
        seq = max(0, self.seq - self.random.choice([0, 0, 0, 1, 2]))
        return 1, self.random.choice(self.sessions[number][-2:]), seq, max(0, seq - 5)

    def command(self, number):
        random, now_ms = self.random, self.now_ms
        part = self.part(number, random.choice([0, 0, 1, 2]), random.randint(1, 4))
        match random.randrange(12):
            case 0:
                return OpenSession(now_ms, 1, 500)
            case 1:
                return Expire(now_ms, now_ms, 2)
            case 2 if not self.prepared:
                return Prepare(now_ms, 1 - number, self.index, part, random.random() < 0.5)
            case 3:
                return Commit(now_ms, *self.whose(number), part, len(part.conditions))
            case 4 | 5:
                own, other = self.part(number, 1, 2, (0, 1, 3)), self.part(1 - number, 0, 1, (2,))
                shares = (number, now_ms, own), (1 - number, now_ms, other)
                return JointCommit(*self.whose(number), 1, shares)
        return Write(now_ms, *self.whose(number), part.operations, part.conditions)

    def step(self):
        self.index += 1
        self.now_ms += self.random.randrange(4)
        if self.prepared and self.random.random() < 0.3:
            number, index, vote = self.prepared.pop()
            command = Resolve(self.now_ms, 1 - number, index, self.random.choice([vote, ABORT]))
        else:
            command = self.command(number := self.random.randrange(2))
        data = entries.encode_shared(command, number)
        answer = entries.apply(self.machines, self.index, entries.command_in(data), number)
        if isinstance(answer, SessionOpened):
            self.sessions[number].append(answer.session)
        elif isinstance(answer, Voted) and isinstance(answer.answer, Written):
            self.prepared.append((number, self.index, answer.index))
        elif isinstance(answer, Voted):
            self.prepared.append((number, self.index, ABORT))
        states = [(each.digest().hex(), each.touched_index) for each in self.machines]
        print(
            data.hex().replace("78" * 20_000, "x"), repr(answer).replace("x" * 20_000, "x"), states
        )


for seed in sys.argv[1:]:
    log = Log(int(seed))
    for _ in range(300):
        log.step()
    for machine in log.machines:
        print(machine.history.after(0, machine.revision))
