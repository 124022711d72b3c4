"""The commands of one connection to a Redis proxy."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random
from typing import Any, Final

from tests.proxies.redis.replies import NULL_ARRAY
from tests.proxies.redis.simulated import CLOSED, Caller
from tests.serializability.banks import Bank, Banks, transfer
from tests.serializability.history import PRESENT
from tests.serializability.teller import start_ttls

ACTIONS: Final = {"transfer": 3, "overwrite": 3, "watch": 4, "plain": 4, "audit": 4, "gets": 1}
"""Methods of `RedisTeller`, and their weights."""

Command = Sequence[Any]


class RedisTeller:
    def __init__(self, name: str, caller: Caller, banks: Banks, random: Random) -> None:
        self._name = name
        self._caller = caller
        self._banks = banks
        self._random = random
        self._values = 0

    async def act(self, place: int, actions: Mapping[str, int]) -> None:
        (action,) = self._random.choices([*actions], [*actions.values()])
        await getattr(self, f"_{action}")(self._banks.at(place))

    async def read_all(self, bank: Bank) -> dict[bytes, Any] | None:
        return await self._send(bank, "MGET", [("MGET", *bank.keys)])

    async def _transfer(self, bank: Bank) -> None:
        deltas = transfer(self._some(bank.accounts, 2, 3), self._random)
        commands: list[Command] = [("INCRBY", *each) for each in deltas.items()]
        commands += [self._set(bank, key) for key in self._some(bank.registers, 0, 1)]
        await self._send(bank, "EXEC", commands)

    async def _overwrite(self, bank: Bank) -> None:
        commands: list[Command] = []
        for key in self._some([*bank.registers, bank.lease], 2, 3):
            get, put = ("GET", key), self._set(bank, key)
            commands += self._random.choice(([put], [get, put], [get], [("DEL", key)]))
        await self._send(bank, "EXEC", commands)

    async def _watch(self, bank: Bank) -> None:
        """A transfer, or write skew: it writes a register, and only watches another key."""
        is_transfer = self._random.random() < 0.5
        keys = self._some(bank.accounts if is_transfer else [*bank.registers, bank.lease], 2, 2)
        watched = keys if is_transfer else keys[1:]
        await self._caller(("WATCH", *watched))  # if it fails, EXEC must abort
        seen = await self._send(bank, "MGET", [("MGET", *watched)])
        if seen is None:
            await self._caller("UNWATCH")
        elif is_transfer:
            deltas = transfer(keys, self._random).items()
            puts = [("SET", key, b"%d" % (int(seen[key] or 0) + by)) for key, by in deltas]
            await self._send(bank, "WATCH", puts, seen)
        else:
            await self._send(bank, "WATCH", [self._set(bank, keys[0])], seen)

    async def _plain(self, bank: Bank) -> None:
        one, other = self._some(bank.registers, 2, 2)
        (stamp,) = transfer(self._some(bank.accounts, 1, 1), self._random).items()
        commands = (
            self._set(bank, self._random.choice((one, bank.lease))),
            ("MSET", one, self._value(), other, self._value()),
            ("DEL", one),
            ("DEL", one, other),
            ("GETDEL", one),
            ("INCRBY", *stamp),
        )
        command = self._random.choice(commands)
        await self._send(bank, command[0], [command])

    async def _audit(self, bank: Bank) -> None:
        keys = self._some(bank.keys, 2, len(bank.keys))
        if self._random.random() < 0.7:
            await self._send(bank, "MGET", [("MGET", *keys)])
        else:
            await self._send(bank, "EXEC", [("GET", key) for key in keys])

    async def _gets(self, bank: Bank) -> None:
        """A pipeline, which is not atomic."""
        keys, invoked = self._some(bank.keys, 1, len(bank.keys)), bank.history.now()
        replies = await self._caller.pipeline(*(("GET", key) for key in keys))
        for key, reply in zip(keys, replies, strict=True):
            if (outcome := _outcome(reply)) == "done":
                bank.history.read(f"{self._name} GET", invoked, key, reply)
            self._banks.counts[f"GET: {outcome}"] += 1

    def _some(self, keys: list[bytes], least: int, most: int) -> list[bytes]:
        return self._random.sample(keys, self._random.randint(least, most))

    def _value(self) -> bytes:
        self._values += 1
        return b"%s:%d" % (self._name.encode(), self._values)

    def _set(self, bank: Bank, key: bytes) -> Command:
        ttl = ("PX", round(1000 * bank.ttl_seconds[key])) if key in bank.ttl_seconds else ()
        return "SET", key, self._value(), *ttl

    async def _send(
        self,
        bank: Bank,
        kind: str,
        commands: Sequence[Command],
        watched: Mapping[bytes, Any] | None = None,
    ) -> dict[bytes, Any] | None:
        """Returns what they have found, if they were done. No key is used after it is written."""
        history, found = bank.history, {**(watched or {})}
        writes = {key: new for each in commands for key, new in _writes(*each).items()}
        start_ttls(bank, writes, history.now())
        ticket = history.begin(f"{self._name} {kind}", found, writes)
        if kind in ("EXEC", "WATCH"):
            reply = replies = (await self._caller.pipeline("MULTI", *commands, "EXEC"))[-1]
        else:
            (reply,) = replies = await self._caller.pipeline(*commands)
        outcome = _outcome(reply)
        assert watched or outcome != "aborted", commands
        self._banks.counts[f"{kind}: {outcome}"] += 1
        if outcome == "done":
            for command, each in zip(commands, replies, strict=True):
                found |= _found(each, *command)
            history.answered(ticket, found, writes)
            return found
        if outcome != "unknown":
            history.not_done(ticket)
        return None


def _outcome(reply: Any) -> str:
    if not isinstance(reply, str) or reply == "+OK":
        return "done"
    if reply == NULL_ARRAY:
        return "aborted"
    assert reply.startswith((CLOSED, "-UNKNOWN", "-NOTDONE")), reply
    return "not done" if reply.startswith("-NOTDONE") else "unknown"


def _writes(name: str, *words: Any) -> dict[bytes, Any]:
    if name in ("SET", "INCRBY"):
        return {words[0]: words[1]}
    if name == "MSET":
        return dict(zip(words[::2], words[1::2], strict=True))
    return dict.fromkeys(words if name in ("DEL", "GETDEL") else ())


def _found(reply: Any, name: str, *words: Any) -> dict[bytes, Any]:
    assert _outcome(reply) == "done", (name, words, reply)
    if name in ("GET", "GETDEL"):
        return {words[0]: reply}
    if name == "MGET":
        return dict(zip(words, reply, strict=True))
    if name == "INCRBY":
        before = reply - words[1]
        return {words[0]: b"%d" % before if before else None}
    if name == "DEL" and reply in (0, len(words)):
        return dict.fromkeys(words, PRESENT if reply else None)
    return {}
