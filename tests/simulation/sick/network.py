"""A network in which the link of a host can be long or lossy, or drop large packets."""

from math import ceil
from random import Random

from kvtwist.testing.connections import REPEAT_SECONDS
from tests import simulated

PACKET_BYTES = 1448
PASSING_BYTES_MAX = 1400
"""Of the payload of a packet, at a host with a wrong MTU."""
REPEATS_MAX = 5


class Network(simulated.Network):
    """Each attribute is by IP address, and holds for both directions.

    :ivar far: the further seconds for each packet. Those of two hosts add up.
    :ivar losses: the share of packets that TCP must send again.
    :ivar wrong_mtu: a connection of these hosts hangs at its first large packet.
    """

    def __init__(self, seed):
        super().__init__()
        self.random = Random(f"network {seed}")
        self.far, self.losses, self.wrong_mtu = {}, {}, set()
        self.overhear = self._overhear
        self._packets = 1

    def _overhear(self, transport, data):
        self._packets = ceil(len(data) / PACKET_BYTES)
        ends = transport.host.ip, transport.other.host.ip
        if len(data) > PASSING_BYTES_MAX and not self.wrong_mtu.isdisjoint(ends):
            transport.loses_data = True

    def delay_seconds(self, sender, to):
        packets, self._packets = self._packets, 1
        seconds = simulated.LATENCY_SECONDS + self.far.get(sender, 0) + self.far.get(to, 0)
        if loss := self.losses.get(sender) or self.losses.get(to):
            seconds += max(self._repeat_seconds(loss) for _ in range(packets))
        return seconds

    def _repeat_seconds(self, loss):
        """TCP doubles its timeout with each loss of the same packet."""
        repeats = 0
        while repeats < REPEATS_MAX and self.random.random() < loss:
            repeats += 1
        return REPEAT_SECONDS * (2**repeats - 1)
