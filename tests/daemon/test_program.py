"""The process of a twistd program."""

import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

PROGRAM = """
import socket, sys
from unittest.mock import Mock
from twisted.internet.protocol import Factory, Protocol
from twisted.logger import globalLogBeginner, textFileLogObserver
from kvtwist.daemon.program import prepared_reactor

class Faulty(Protocol):
    def connectionLost(self, reason):
        ends[1].send(b"next")
        raise ValueError("planted")

class Healthy(Protocol):
    def dataReceived(self, data):
        print("served")
        reactor.stop()

globalLogBeginner.beginLoggingTo([textFileLogObserver(sys.stdout)], redirectStandardIO=False)
reactor, ends = prepared_reactor(Mock(is_daemon=False)), []
for kind in (Faulty, Healthy):
    port = reactor.listenTCP(0, Factory.forProtocol(kind), interface="127.0.0.1")
    ends.append(socket.create_connection(("127.0.0.1", port.getHost().port)))
ends[0].close()
reactor.run()
"""


class EventTests(SynchronousTestCase):
    def test_an_error_is_logged_and_the_process_goes_on(self):
        """T13: the words show that the reactor has called our ``log.callWithLogger``."""
        said = subprocess.check_output((sys.executable, "-c", PROGRAM), text=True, timeout=600)
        wanted = "(?s)a bug: an event of a connection has failed.*ValueError: planted.*\nserved\n"
        self.assertRegex(said, wanted)
