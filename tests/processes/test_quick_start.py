"""Starting and using nodes as a newcomer does, with real processes and sockets."""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import sys
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from tests.processes.nodes import (
    CHECKOUT,
    TWISTD,
    Processes,
    Program,
    environment,
    free_ports,
)


class QuickStartTests(SynchronousTestCase):
    """What a newcomer tries in the first five minutes."""

    def setUp(self) -> None:
        self.processes = Processes()
        self.addCleanup(self.processes.close)

    def test_three_nodes_in_one_directory(self) -> None:
        """T2: three nodes in one directory found a cluster. A client can use each of them, and the
        status is complete."""
        self.processes.found()
        put = self.processes.kvcli("put", "user:42", "alice")
        self.assertEqual((put.returncode, put.stdout, put.stderr), (0, b"", b""))
        for port in self.processes.ports:
            got = self.processes.kvcli("get", "user:42", peers=f":{port}")
            self.assertEqual((got.returncode, got.stdout, got.stderr), (0, b"alice\n", b""))
        status = json.loads(self.processes.kvcli("status", "--json").stdout)
        self.assertEqual([node["answers"] for node in status["nodes"]], [True] * 3)
        self.assertEqual([node["key_count"] for node in status["nodes"]], [1] * 3)
        self.assertEqual(list(self.processes.directory.glob("*.pid")), [])

    def test_standard_input_and_raw_output(self) -> None:
        """A file survives ``kvcli put KEY - < FILE; kvcli get --raw KEY``."""
        self.processes.found()
        data = bytes(range(256)) * 4000
        self.assertEqual(self.processes.kvcli("put", "file", "-", stdin=data).returncode, 0)
        self.assertEqual(self.processes.kvcli("get", "--raw", "file").stdout, data)

    def test_exit_codes(self) -> None:
        """Each outcome has its exit code, and at most one line on standard error."""
        self.processes.found()
        cases = (
            (0, ("put", "k", "v"), b""),
            (1, ("get", "none"), b"none: not found"),
            (1, ("delete", "none"), b"not found"),
            (1, ("cas", "k", "w", "0"), b"it is at version"),
            (2, ("put", "k"), b"Missing argument"),
            (4, ("put", "k" * 4097, "v"), b"key_bytes_max=4,096"),
        )
        for status, arguments, said in cases:
            done = self.processes.kvcli(*arguments)
            self.assertEqual(done.returncode, status, (arguments, done))
            self.assertIn(said, done.stderr)
            self.assertLessEqual(done.stderr.count(b"\n"), 1)

    def test_a_killed_node(self) -> None:
        """When a node is killed, another one leads its keys, with all acknowledged writes. When a
        second one is killed, there is no majority (exit code 3). Then a node comes back."""
        self.processes.found()
        keys = self.keys_by_owner()
        self.assertEqual(self.processes.kvcli("put", keys[2], "kept").returncode, 0)
        self.processes.nodes[2].signal(signal.SIGKILL)
        self.processes.nodes[2].wait()
        for number in (1, 3):
            self.assertEqual(self.processes.kvcli("put", keys[number], "v").returncode, 0)
        self.assertEqual(self.processes.kvcli("get", keys[2]).stdout, b"kept\n")
        self.assertEqual(self.processes.kvcli("put", keys[2], "without it").returncode, 0)
        status = self.processes.kvcli("status")
        self.assertIn(b"no: connection refused", status.stdout)
        self.processes.nodes[3].signal(signal.SIGKILL)
        self.processes.nodes[3].wait()
        lost = self.processes.kvcli("--timeout=1", "get", keys[2])
        self.assertEqual(lost.returncode, 3)
        self.assertNotIn(b"Traceback", lost.stderr)
        status = self.processes.kvcli("status")
        self.assertEqual(status.returncode, 3)
        self.assertIn(b"; a majority of 2 is needed\n", status.stdout)
        self.processes.start(2).wait_for("is back in cluster")
        self.assertEqual(self.processes.kvcli("get", keys[2]).stdout, b"without it\n")
        self.assertEqual(self.processes.kvcli("put", keys[2], "v").returncode, 0)

    def test_a_killed_node_in_memory(self) -> None:
        """A killed node in memory joins its cluster again, without data."""
        self.processes.options = ("--memory",)
        self.processes.found()
        self.processes.nodes[2].signal(signal.SIGKILL)
        self.processes.nodes[2].wait()
        self.processes.start(2).wait_for("rejoined, with empty memory, cluster")
        self.assertEqual(list(self.processes.directory.glob("*.kvtwist")), [])

    def test_everything_restarted(self) -> None:
        """After a restart of all nodes, the data is there."""
        self.processes.found()
        self.assertEqual(self.processes.kvcli("put", "user:42", "alice").returncode, 0)
        for number in (signal.SIGTERM, signal.SIGKILL):
            for node in self.processes.nodes.values():
                node.signal(number)
            for node in self.processes.nodes.values():
                node.wait()
            for at in (3, 1, 2):
                self.processes.start(at)
            got = self.processes.kvcli("get", "user:42")
            self.assertEqual((got.returncode, got.stdout), (0, b"alice\n"))

    def test_another_data_directory(self) -> None:
        """R11: a node that has lost its data directory is refused, with one line of error."""
        self.processes.found()
        self.processes.nodes[2].signal(signal.SIGKILL)
        self.processes.nodes[2].wait()
        options = ("--id=node-2", f"--addr=:{self.processes.ports[1]}", "--data-dir=empty")
        peers = f"--peers={self.processes.peers}"
        command = (*TWISTD, "-n", "--pidfile=", "kvnode", *options, peers)
        second = self.processes.run(command, "second")
        self.assertEqual(second.wait(), 1)
        self.assertIn("knows node-2 with another data directory", second.output)
        self.assertNotIn("Traceback", second.output)

    def test_data_directories_that_cannot_be_used(self) -> None:
        """A directory of another node, one in use, and a file: each is one line of error, and exit
        code 1."""
        self.processes.found()
        (self.processes.directory / "file").write_text("a file")
        cases = (
            ("other", "node-1.kvtwist", "is in use by another process"),
            ("other", "file", "file is a file, not a directory: "),
        )
        for name, where, said in cases:
            command = (*TWISTD, "-n", "kvnode", f"--id={name}", self.free(), f"--data-dir={where}")
            program = self.processes.run(command, "wrong")
            self.assertEqual(program.wait(), 1, where)
            self.assertIn(said, program.output)
            self.assertNotIn("Traceback", program.output)
        self.processes.nodes[1].signal(signal.SIGTERM)
        self.processes.nodes[1].wait()
        command = (*TWISTD, "-n", "kvnode", "--id=x", self.free(), "--data-dir=node-1.kvtwist")
        program = self.processes.run(command, "wrong")
        self.assertEqual(program.wait(), 1)
        self.assertIn("belongs to node-1, not to x", program.output)

    def free(self) -> str:
        """Return the option for a free port."""
        (port,) = free_ports(1)
        return f"--addr=:{port}"

    def keys_by_owner(self) -> dict[int, str]:
        """Return a key for each node, found with ``kvcli where``."""
        keys: dict[int, str] = {}
        for at in range(100):
            if len(keys) == 3:
                break
            where = json.loads(self.processes.kvcli("where", "--json", f"k{at}").stdout)
            keys.setdefault(int(where["owner"].removeprefix("node-")), f"k{at}")
        return keys

    def test_frozen_majority(self) -> None:
        """C1: while a majority is frozen, a write is not done (3) or its outcome is unknown (5).
        This depends on when the leader notices. When the nodes continue, writes work."""
        self.processes.found()
        keys = self.keys_by_owner()
        frozen = [self.processes.nodes[number] for number in (2, 3)]
        for node in frozen:
            node.signal(signal.SIGSTOP)
        port = self.processes.ports[0]
        done = self.processes.kvcli("--timeout=3", "put", keys[1], "v", peers=f":{port}")
        for node in frozen:
            node.signal(signal.SIGCONT)
        self.assertIn(done.returncode, (3, 5))
        if done.returncode == 5:
            self.assertIn(b"may still be applied", done.stderr)
        self.assertEqual(self.processes.kvcli("put", keys[1], "w").returncode, 0)
        self.assertEqual(self.processes.kvcli("get", keys[1]).stdout, b"w\n")

    def test_unavailable_until_founded(self) -> None:
        """Before the cluster is founded, errors name the missing nodes."""
        self.processes.start(1).wait_for("listens on")
        self.processes.start(2).wait_for("listens on")
        put = self.processes.kvcli("--timeout=1", "put", "k", "v")
        self.assertEqual(put.returncode, 3)
        self.assertIn(b"127.0.0.1:%d (connection refused)" % self.processes.ports[2], put.stderr)
        self.processes.start(3)
        self.assertEqual(self.processes.kvcli("put", "k", "v").returncode, 0)

    def test_sigterm_stops_cleanly(self) -> None:
        """T11: after SIGTERM, a node closes its port and removes its pid file."""
        node = self.processes.start(1)
        node.wait_for("listens on")
        self.processes.kvcli("status", peers=f":{self.processes.ports[0]}")  # its reactor runs
        node.signal(signal.SIGTERM)
        node.wait()
        self.assertIn("node-1 has stopped", node.output)
        self.assertNotIn("Traceback", node.output)
        self.assertEqual(list(self.processes.directory.glob("*.pid")), [])

    def test_hostile_bytes(self) -> None:
        """Promise 4: no input stops a node, or keeps it from serving other clients."""
        self.processes.found()
        address = ("127.0.0.1", self.processes.ports[0])
        boxes = b"".join(b"\0\4%04d\0\1x" % at for at in range(10_000)) + b"\0\0"
        inputs = (
            b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
            bytes(range(255, -1, -1)) * 100,
            b"\0\4_ask",
            b"\0\0" * 1000,
            boxes,
            b"\0\4_ask\0\1" + b"1" + b"\0\x08_command\0\7Nothing\0\0",
            b"\0\4_ask\0\1" + b"1" + b"\0\x08_command\0\3Get\0\0",
        )
        held = []
        for data in inputs:
            peer = socket.create_connection(address, timeout=5)
            peer.sendall(data)
            held.append(peer)
            self.assertEqual(self.processes.kvcli("put", "k", "v", peers=self.one).returncode, 0)
        for peer in held:
            with contextlib.suppress(OSError):
                peer.shutdown(socket.SHUT_WR)
        self.assertEqual(self.processes.kvcli("get", "k", peers=self.one).stdout, b"v\n")
        for peer in held:
            peer.close()
        self.assertNotIn("Traceback", self.processes.nodes[1].output)

    @property
    def one(self) -> str:
        """Start only the first node."""
        return f":{self.processes.ports[0]}"

    def test_a_port_in_use(self) -> None:
        """A port in use is one line of error that says what to do, and an exit code that is not
        0."""
        self.processes.start(1).wait_for("listens on")
        command = (*TWISTD, "-n", "kvnode", "--id=other", f"--addr=:{self.processes.ports[0]}")
        second = self.processes.run(command, "other")
        self.assertEqual(second.wait(), 1)
        self.assertIn("kvnode: cannot listen on", second.output)
        self.assertNotIn("Traceback", second.output)
        self.assertFalse((self.processes.directory / "kvnode-other.pid").exists())

    def test_a_port_in_use_for_a_daemon(self) -> None:
        """The same for a daemon. The command at the terminal does not hang."""
        self.processes.start(1).wait_for("listens on")
        command = (*TWISTD, "kvnode", "--id=other", f"--addr=:{self.processes.ports[0]}")
        second = self.processes.run(command, "other")
        self.assertEqual(second.wait(), 1)
        self.assertRegex(second.output, r"\Akvnode: cannot listen on .* another --addr\n\Z")

    def test_a_directory_in_use_for_a_daemon(self) -> None:
        """Also a later error reaches the terminal whole."""
        self.processes.start(1).wait_for("listens on")
        command = (*TWISTD, "kvnode", "--id=node-1", f"--addr=:{self.processes.ports[1]}")
        second = self.processes.run(command, "second")
        self.assertEqual(second.wait(), 1)
        self.assertRegex(second.output, r"\Akvnode: .*/node-1.kvtwist is in use .*\n\Z")
        self.assertNotIn("Traceback", (self.processes.directory / "kvnode-node-1.log").read_text())

    def test_files_of_a_daemon_that_cannot_be_written(self) -> None:
        for number, flag in enumerate(("--logfile=no/x", "--pidfile=no/x", "--logfile=.")):
            command = (*TWISTD, flag, "kvnode", f"--addr=:{self.processes.ports[0]}")
            daemon = self.processes.run(command, f"daemon-{number}")
            self.assertEqual(daemon.wait(), 1)
            self.assertRegex(daemon.output, rf"\Akvnode: cannot write {flag[:10]}.*directory.*\n\Z")

    def test_rotation_signal_of_a_daemon(self) -> None:
        """It rotates a text log, and ends no node."""
        directory = self.processes.directory
        for form, port in zip(("text", "json"), self.processes.ports, strict=False):
            command = (*TWISTD, "kvnode", f"--id={form}", f"--log={form}", f"--addr=:{port}")
            self.assertEqual(self.processes.run(command, form).wait(), 0)
            pid = int((directory / f"{form}.kvtwist/lock").read_text())
            self.addCleanup(os.kill, pid, signal.SIGKILL)
            os.kill(pid, signal.SIGUSR1)
            self.assertEqual(self.processes.kvcli("put", "a", "b", peers=f":{port}").returncode, 0)
            self.assertEqual((directory / f"kvnode-{form}.log.1").exists(), form == "text")

    def test_hangup_of_a_daemon(self) -> None:
        """A daemon lets go of the pipes of its caller, and outlives SIGHUP."""
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))
        directory, address = self.processes.directory, f":{self.processes.ports[0]}"
        subprocess.run(
            (*TWISTD, "kvnode", f"--addr={address}"),
            cwd=directory,
            env=environment(),
            capture_output=True,
            timeout=20,
            check=True,
        )
        pid = int((directory / "node-1.kvtwist/lock").read_text())
        self.addCleanup(os.kill, pid, signal.SIGKILL)
        os.kill(pid, signal.SIGHUP)
        self.assertEqual(self.processes.kvcli("put", "a", "b", peers=address).returncode, 0)
        self.assertIn("SIGHUP is ignored", (directory / "kvnode-node-1.log").read_text())

    def test_hangup_in_the_foreground(self) -> None:
        """A node whose terminal closes stops cleanly."""
        self.addCleanup(signal.signal, signal.SIGHUP, signal.signal(signal.SIGHUP, signal.SIG_DFL))
        self.processes.found()
        node = self.processes.nodes[1]
        node.signal(signal.SIGHUP)
        node.wait()
        self.assertIn("node-1 has stopped", node.output)
        self.assertEqual((self.processes.directory / "node-1.kvtwist/lock").read_text(), "")

    def test_a_second_node_of_one_name_in_one_directory(self) -> None:
        """A second process in the same data directory ends, and names the first one."""
        first = self.processes.start(1)
        first.wait_for("listens on")
        command = (*TWISTD, "-n", "kvnode", "--id=node-1", f"--addr=:{self.processes.ports[1]}")
        second = self.processes.run(command, "second")
        self.assertEqual(second.wait(), 1)
        self.assertRegex(second.output, rf"kvnode: .*/node-1.kvtwist is in use .*{first.pid}")
        self.assertNotIn("Traceback", second.output)

    def test_a_pid_file_of_another_program(self) -> None:
        """A node starts, although a pid file names another program."""
        (self.processes.directory / "kvnode-node-1.pid").write_text(str(os.getpid()))
        self.processes.start(1).wait_for("listens on")

    def test_one_id_at_two_addresses(self) -> None:
        """The second node with the same ``--id`` ends with an error, and the first one
        continues."""
        self.processes.start(1).wait_for("listens on")
        options = ("--id=node-1", f"--addr=:{self.processes.ports[1]}")
        peers = f"--peers={self.processes.peers}"
        others = ("--pidfile=second.pid", "kvnode", "--data-dir=second")
        command = (*TWISTD, "-n", *others, *options, peers)
        second = self.processes.run(command, "second")
        self.assertEqual(second.wait(), 1)
        self.assertIn("kvnode: the name node-1 is already used by the node at", second.output)
        self.assertNotIn("Traceback", second.output)
        self.processes.start(2).wait_for("listens on")
        self.processes.start(3)
        self.processes.nodes[1].wait_for("bootstrapped cluster")

    def test_a_command_line_that_makes_no_sense(self) -> None:
        """A wrong command line is one line of error, and exit code 2. twistd alone would print
        pages of help, and exit with 0."""
        for options, said in (
            (("--frob",), "--frob not recognized"),
            (("--id=",), "--id is empty"),
            (("--peers=:1,:2", "--id=a", "--memory"), "lacks this node's own address"),
        ):
            program = self.processes.run((*TWISTD, "-n", "kvnode", *options), "wrong")
            self.assertEqual(program.wait(), 2)
            self.assertIn(said, program.output)
            self.assertEqual(program.output.count("\n"), 1)

    def test_the_script_does_not_mention_twistd(self) -> None:
        """pipx and uv install only the script."""
        script = os.path.join(os.path.dirname(sys.executable), "kvnode")
        for option, said in (("--help", "kvnode --id=node-1"), ("-n", "output (see kvnode -")):
            program = self.processes.run((script, option), option)
            program.wait()
            self.assertIn(said, program.output)
            self.assertNotRegex(program.output, r"twistd( \[options\]| -n)? kvnode|put it before")

    def test_ctrl_c_while_the_script_imports(self) -> None:
        code = (
            "import signal, sys; from kvtwist.__main__ import main;"
            "signal.signal(signal.SIGINT, signal.default_int_handler);"
            "sys.addaudithook(lambda event, arguments: event == 'import'"
            " and arguments[0] == 'kvtwist.service' and signal.raise_signal(signal.SIGINT));"
            "main()"
        )
        program = self.processes.run((sys.executable, "-c", code, "--version"), "interrupted")
        self.assertEqual((program.wait(), program.output), (130, ""))

    def test_help_into_a_closed_pipe(self) -> None:
        """As under ``head``."""
        reader, writer = os.pipe()
        os.close(reader)
        self.addCleanup(os.close, writer)
        command = (*TWISTD, "kvnode", "--help")
        ended = subprocess.run(command, stdout=writer, stderr=subprocess.PIPE, check=False)
        self.assertEqual((ended.returncode, ended.stderr), (0, b""))

    def test_python_dash_m(self) -> None:
        """``python -m kvtwist`` starts a node too."""
        port = self.processes.ports[0]
        node = self.processes.run((sys.executable, "-m", "kvtwist", f"--addr=:{port}"), "module")
        node.wait_for("bootstrapped cluster")
        self.assertEqual(self.processes.kvcli("put", "k", "v", peers=f":{port}").returncode, 0)


class ExampleTests(SynchronousTestCase):
    """The programs in ``examples/`` work."""

    def setUp(self) -> None:
        self.processes = Processes(nodes=2)
        self.addCleanup(self.processes.close)

    def example(self, name: str) -> str:
        """Return an example's text, with free ports."""
        text = (CHECKOUT / "examples" / name).read_text()
        node, web = self.processes.ports
        return text.replace("8001", str(node)).replace("8080", str(web))

    def test_ten_lines_of_stock_amp(self) -> None:
        """A program with only Twisted's AMP and our commands can put and get. The manual
        shows the same program."""
        text = (CHECKOUT / "examples" / "stock_amp.py").read_text()
        program = text.partition('"""\n\n')[2]
        self.assertIn(program, (CHECKOUT / "docs/reference/protocol.md").read_text())
        port = self.processes.ports[0]
        node = self.processes.run((*TWISTD, "-n", "kvnode", f"--addr=:{port}"), "node")
        node.wait_for("bootstrapped cluster")
        command = (sys.executable, "-c", self.example("stock_amp.py"))
        stock = self.processes.run(command, "stock")
        self.assertEqual((stock.wait(), stock.output), (0, "alice\n"))

    def test_embedded(self) -> None:
        """T1: a node in another program keeps its data after a restart, and does not change that
        program's reactor."""
        for visits in ((1, 2), (3, 4)):
            host = self.embedding(f"host-{visits[0]}")
            self.assertEqual(host.output.count("this reactor's timers follow the wall clock"), 1)
            for visit in visits:
                self.assertIn(b"visit %d\n" % visit, self.page())
            host.signal(signal.SIGTERM)
            host.wait()
            self.assertIn("node-1 has stopped", host.output)
            self.assertNotIn("Traceback", host.output)

    def embedding(self, name: str) -> Program:
        """Start the example's application, and wait until its node is ready."""
        tac = self.processes.directory / "embedded.tac"
        tac.write_text(self.example("embedded.tac"))
        host = self.processes.run((*TWISTD, "-n", "-y", str(tac)), name)
        host.wait_for("(bootstrapped|is back in) cluster")
        return host

    def page(self) -> bytes:
        """Return the content of the example's web page."""
        with socket.create_connection(("127.0.0.1", self.processes.ports[1]), 5) as page:
            page.sendall(b"GET / HTTP/1.0\r\n\r\n")
            return b"".join(iter(partial(page.recv, 4096), b""))
