"""A program that makes one backup after the other, as ``kvcli backup`` does."""

from __future__ import annotations

from collections.abc import Sequence
from io import BytesIO, StringIO
from pathlib import Path
from random import Random
from typing import Final

from twisted.internet.task import deferLater

from kvtwist.cli.files.backup import backup
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer
from kvtwist.client import Client
from kvtwist.core.address import Address
from kvtwist.errors import NotDone
from kvtwist.testing.network import Network
from tests.serializability.banks import Banks, unbalanced, values_in
from tests.simulation.nodes.invariants import Inspector

IP: Final = "10.0.6.1"
TIMEOUT_SECONDS: Final = 1.0


class _Silent(Printer):
    def line(self, text: str = "") -> None:
        pass


class Backups:
    """:ivar is_ending: whether it ends after the next backup that succeeds."""

    def __init__(
        self,
        seed: int,
        network: Network,
        inspector: Inspector,
        banks: Banks,
        peers: Sequence[Address],
    ) -> None:
        self._network = network
        self._inspector = inspector
        self._banks = banks
        self._peers = peers
        self._random = Random(f"backups {seed}")
        self.is_ending = False

    async def run(self) -> None:
        host, is_done = self._network.boot(IP), False
        while not (is_done and self.is_ending):
            await deferLater(host, self._random.random())
            client = Client(
                host,
                [str(each) for each in self._peers],
                timeout_seconds=TIMEOUT_SECONDS,
                insecure=True,
                random=self._random.random,
            )
            file, progress = BytesIO(), ProgressLine(StringIO())
            try:
                await backup(host, client, _Silent(False), Path("-"), False, 0, progress, file)
            except NotDone:
                is_done = False
            else:
                is_done = True
                if totals := unbalanced(values_in(BytesIO(file.getvalue()))):
                    self._inspector.wrong("backups_are_whole", f"the totals are {totals}")
            self._banks.counts[f"backup: {'done' if is_done else 'not done'}"] += 1
            client.close()
