"""What only real processes show: Lua's limit of time, signals, sockets, ``kvcli local``."""

import os
import re
import signal
import socket
import time
from contextlib import closing
from pathlib import Path

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import KVCLI, Processes, free_ports_in_a_row
from tests.processes.redis.servers import Caller, started
from tests.proxies.redis.replies import request, take_replies

SET = "redis.call('set', KEYS[1], 'changed') "
LIMITS = "--script-seconds-max=0.5", "--script-bytes-max=1MiB", "--timeout=18"
"""A script's limit is CPU time. On a busy machine, the default timeout would come first."""


def children(pid):
    return [*map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]


class ProxyTests(SynchronousTestCase):
    def setUp(self):
        self.servers = started(self)
        self.port, self.proxy = self.servers.proxy(*LIMITS)
        self.caller = self.connect()

    def connect(self):
        return self.enterContext(closing(Caller(self.port)))

    def test_scripts_that_never_end(self):
        for source in (
            "while true do pcall(function() while true do end end) end",
            "return string.find(string.rep('a', 1e4), string.rep('.-', 20) .. 'b')",
        ):
            reply = self.caller(["EVAL", SET + source, 1, "k"])
            self.assertIn("nothing was changed: the script has run for longer than", reply)
            self.assertEqual(self.caller(["EVAL", "return redis.call('get', 'k')", 1, "k"]), None)

    def test_memory_runs_out_in_a_command(self):
        """Lua must not fail while Python's frames are on the stack: lupa would hang."""
        self.caller("SETRANGE k 2000000 x")
        reply = self.caller(["EVAL", "return redis.call('get', KEYS[1])", 1, "k"])
        self.assertIn("more memory than --script-bytes-max", reply)

    def test_a_script_that_crashes_lua(self):
        source = "return string.find(('a'):rep(250000), ('a?'):rep(250000))"
        caller = self.enterContext(closing(Caller(self.servers.proxy()[0])))
        self.assertIn("nothing was changed: the script has crashed", caller(["EVAL", source, 0]))

    def test_scripts_leave_no_memory_behind(self):
        peaks_kib = []
        for runs in (1, 100):
            for _ in range(runs):
                self.assertEqual(self.caller(["EVAL", "return #('x'):rep(2e5)", 0]), 200_000)
            status = Path(f"/proc/{children(self.proxy.pid)[0]}/status").read_text()
            peaks_kib.append(int(re.search(r"VmHWM:\s*(\d+)", status)[1]))
        self.assertLess(peaks_kib[1] - peaks_kib[0], 1000)

    def test_a_stop_loses_no_reply(self):
        """The socket has unread input then, and replies that the client has yet to take."""
        other = self.enterContext(closing(Caller(self.servers.proxy()[0])))
        self.caller(["SET", "long", b"v" * 20_000])
        self.caller.socket.sendall((request("INCR n") + request("GET long")) * 2000)
        while int(other("GET n") or 0) < 100:
            pass
        self.proxy.signal(signal.SIGTERM)
        received = bytearray()
        while data := self.caller.socket.recv(1 << 16):
            received += data
            time.sleep(0.005)  # a slow client
        self.assertEqual(take_replies(received)[::2][-1], int(other("GET n")))

    def test_a_script_stalls_no_other_command(self):
        self.assertEqual(self.caller("EVAL 'return 1' 0"), 1)
        (lua,) = children(self.proxy.pid)
        os.kill(lua, signal.SIGSTOP)
        self.caller.socket.sendall(request(["EVAL", SET, 1, "k"]))
        self.assertEqual(self.connect()("INCR j"), 1)
        os.kill(lua, signal.SIGKILL)
        self.assertIn("-NOTDONE", self.caller.read(1)[0])
        self.assertEqual(self.caller.pipeline(["GET k", "EVAL 'return 2' 0"]), [None, 2])

    def test_ctrl_c(self):
        """It reaches the Lua process, too. The command that runs is still answered."""
        self.caller("EVAL 'return 1' 0")
        (lua,) = children(self.proxy.pid)
        os.kill(lua, signal.SIGSTOP)
        self.caller.socket.sendall(request("EVAL 'return 3' 0") + request("INCR k"))
        idle = self.connect()
        idle("PING")
        os.killpg(self.proxy.pid, signal.SIGINT)
        self.assertEqual(idle.socket.recv(1), b"")
        os.kill(lua, signal.SIGCONT)
        self.assertEqual((self.caller.read(1), self.caller.socket.recv(1)), ([3], b""))
        self.assertEqual(self.proxy.wait(), -signal.SIGINT)  # twistd raises it again
        self.assertNotIn("Traceback", self.proxy.output)
        self.assertRaises(ProcessLookupError, os.kill, lua, 0)

    def test_a_client_that_closes_its_half(self):
        self.caller.socket.sendall(b"INCR k\r\n" * 3)
        self.caller.socket.shutdown(socket.SHUT_WR)
        self.assertEqual((self.caller.read(3), self.caller.socket.recv(1)), ([1, 2, 3], b""))

    def test_long_values(self):
        """The client sends a whole pipeline before it reads, and gets more than may be unread."""
        value = os.urandom(16 << 20)
        commands = [["SET", "k", value * 2], ["SET", "k", value], *["GET k"] * 4]
        refused, *replies = self.caller.pipeline(commands)
        self.assertIn("over --request-bytes-max", refused)
        self.assertTrue(replies == ["+OK", *[value] * 4])


class LocalTests(SynchronousTestCase):
    def setUp(self):
        self.port = self.enterContext(free_ports_in_a_row(3))
        self.processes = self.enterContext(closing(Processes(nodes=0)))
        ports = f"--port={self.port + 1}", f"--redis-port={self.port}"
        self.command = (*KVCLI, "local", "2", "--dashboard-port=0", *ports)

    def test_until_it_is_stopped(self):
        local = self.processes.run(self.command, "local")
        local.wait_for(f"redis://127.0.0.1:{self.port}")
        with closing(Caller(self.port)) as caller:
            self.assertEqual(caller("MSET a 1 b 2 c 3"), "+OK")
            local.signal(signal.SIGINT)
            self.assertEqual((local.wait(), local.output.count("\n")), (0, 2), local.output)
        self.assertRaises(ConnectionRefusedError, Caller, self.port)

    def test_in_memory(self):
        self.processes.run((*self.command, "--memory"), "local").wait_for("redis://")
        with closing(Caller(self.port)) as caller:
            self.assertEqual(caller.pipeline(["MSET a 1 b 2 c 3", "DEL a b c"]), ["+OK", 3])

    def test_it_ends_with_its_nodes(self):
        local = self.processes.run(self.command, "local")
        local.wait_for("redis://")
        for node in children(local.pid)[:2]:
            os.kill(node, signal.SIGKILL)
        self.assertEqual(local.wait(), 3)

    def test_the_port_is_taken(self):
        with socket.create_server(("127.0.0.1", self.port)):
            local = self.processes.run(self.command, "local")
            self.assertNotEqual(local.wait(), 0)
        self.assertIn("choose another --redis-port", local.output)
        self.assertEqual([*self.processes.directory.glob("*.kvtwist")], [])
