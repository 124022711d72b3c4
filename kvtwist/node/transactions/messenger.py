"""Carries a command of transactions to the leader of a partition. All of them may be repeated.

If this node knows no leader, or does not hear from it, another member relays the command. So one
cut link stops no transaction.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from itertools import count

from twisted.internet.defer import Deferred
from twisted.protocols import amp

from kvtwist.errors import KeyLocked, NotLeader, OutcomeUnknown, Refused, Unavailable
from kvtwist.node.requests.router import Router
from kvtwist.wire.connection.connection import Arguments, Connection, Responder


class Messenger:
    """:param name: of this node."""

    def __init__(self, name: str, router: Router) -> None:
        self._name = name
        self._router = router
        self._failed: set[int] = set()

    def is_doubtful(self, number: int) -> bool:
        """Whether the last command for the partition has found it unavailable."""
        return number in self._failed

    async def ask(
        self,
        number: int,
        command: type[amp.Command],
        arguments: Arguments,
        deadline: float,
        here: Callable[[], Awaitable[Arguments]],
        attempts_max: int | None = None,
    ) -> Arguments:
        """Try one member after the other, also if the outcome is unknown.

        A repeated `Prepare` gets the vote of the intent that exists, and a repeated `Resolve` finds
        no intent. If a delayed `Prepare` locks the keys again, its intent has a new vote, which no
        `Resolve` commits. The other commands write nothing.

        Unlike elsewhere, `Unavailable` from here does not mean that nothing was done: an attempt
        without an answer may have been applied.

        :param here: does the work if this node leads.
        """
        router, arguments = self._router, {"partition": number, "relay": True, **arguments}
        refused: set[str] = set()
        why = "it has no leader"
        for attempt in count():
            leaders = router.leaders()
            leader = leaders.leader_of(number, refused)
            target = leader or leaders.relay_for(number, refused)
            if target is None:
                # No live member is left to try. An election may change their answers, so all get
                # another turn.
                refused.clear()
            else:
                try:
                    if target.name == self._name:
                        answer = await here()
                    else:
                        # The router stops waiting when it knows another leader for *led*. For a
                        # relay or a second choice, that could be at once.
                        led = (number,) if leader and not refused else ()
                        answer = await router.forward(command, arguments, target, led, deadline)
                except KeyLocked:
                    # It is an `Unavailable`, but the leader has answered, and has waited for the
                    # lock already. The transaction must free its other keys before it waits again.
                    raise
                except (Unavailable, NotLeader, OutcomeUnknown) as error:
                    why = str(error)
                    refused.add(target.name)
                    if isinstance(error, NotLeader):
                        leaders.learn(number, error.leader)
                else:
                    self._failed.discard(number)
                    # Only a relay names the leader.
                    if answer.get("leader"):
                        leaders.learn(number, answer["leader"])
                    return answer
            await router.pause(attempt)
            if router.is_expired(deadline) or attempt + 1 == attempts_max:
                break
        # Later transactions can then probe the partition before they lock keys elsewhere.
        self._failed.add(number)
        raise Unavailable(f"partition {number} of the transaction is unavailable: {why}")

    def responder(
        self, command: type[amp.Command], here: Callable[[int, Arguments], Deferred[Arguments]]
    ) -> Responder:
        """:param here: gets the partition, unless the command is relayed."""

        def respond(_: Connection, arguments: Arguments) -> Deferred[Arguments]:
            number = self.checked(arguments["partition"])
            if arguments["relay"] and not self._router.partitions.leads(number):
                return Deferred.fromCoroutine(self._relay(number, command, arguments))
            return here(number, arguments)

        return respond

    def checked(self, number: int) -> int:
        if number >= len(self._router.ownership()):
            raise Refused(f"there is no partition {number}")
        return number

    async def _relay(
        self, number: int, command: type[amp.Command], arguments: Arguments
    ) -> Arguments:
        router = self._router
        leader, deadline = router.leader_of(number), router.deadline(arguments)
        last_hop = arguments | {"relay": False}
        try:
            answer = await router.forward(command, last_hop, leader, (number,), deadline)
        except NotLeader as error:
            router.leaders().learn(number, error.leader)
            raise
        return answer | {"leader": leader.name}
