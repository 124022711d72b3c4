"""A stalled relay, such as a sidecar: it keeps what a client has sent, even after a reset."""


class StalledRelay:
    """Holds all that *host* sends over its present connections. New connections work."""

    def __init__(self, host):
        self._held = {end: [] for end in host.transports}
        for end, held in self._held.items():
            end.send = lambda *what, held=held: held.append(what)

    def bypass(self):
        """Let later data pass what is held."""
        for end in self._held:
            vars(end).pop("send", None)

    def deliver(self):
        self.bypass()
        for end, held in self._held.items():
            for what in held:
                end.send(*what)
        self._held = {}
