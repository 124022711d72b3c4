"""Lets simulated hosts run for only 5 ms in every 100, as under a container's CPU limit."""

RUN_SECONDS, PAUSE_SECONDS = 0.005, 0.095


class Throttle:
    def __init__(self, *hosts):
        self._hosts = hosts
        for host in hosts:
            self._pause(host)

    def end(self):
        hosts, self._hosts = self._hosts, ()
        for host in hosts:
            host.thaw()

    def _pause(self, host):
        if self._hosts:
            host.freeze()
            host.network.clock.after(PAUSE_SECONDS, self._run, host)

    def _run(self, host):
        if self._hosts:
            host.thaw()
            host.network.clock.after(RUN_SECONDS, self._pause, host)
