"""Options from ``KVNODE_`` variables and from ``--config``."""

import os
import tomllib
from pathlib import Path
from unittest import mock

from kvtwist.node.options import FLAGS, PARAMETERS
from kvtwist.tap import Options
from tests.test_tap import TapTestCase

VALUES = {
    "id": "a",
    "addr": ":9001",
    "advertise": ":9002",
    "peers": ":8001,:8002",
    "join": ":8002",
    "bootstrap-wait": "1m",
    "dismiss": "0123abcd",
    "zone": "rack",
    "data-dir": "/data",
    "engine": "etcd://127.0.0.1:2379",
    "http": ":9003",
    "partitions": "64",
    "replicas": "5",
    "log": "json",
    "cert": "/node.pem",
}


class SourcesTests(TapTestCase):
    def setUp(self):
        super().setUp()
        self.file = Path(self.mktemp()).absolute()

    def parse(self, *flags, file=None, **variables):
        if file is not None:
            self.file.write_bytes(file.encode() if isinstance(file, str) else file)
            flags = (*flags, f"--config={self.file}")
        options = Options()
        with mock.patch.dict(os.environ, variables):
            options.parseOptions(list(flags))
        return options

    def mistake(self, *flags, **sources):
        self.stderr.seek(0)
        self.stderr.truncate()
        self.assertEqual(self.assertRaises(SystemExit, self.parse, *flags, **sources).code, 2)
        return self.one_line().replace(str(self.file), "FILE")

    def test_each_option_from_each_source(self):
        self.patch(Options, "name_files", lambda *_: None)
        with mock.patch("kvtwist.tap.node_config"):
            for name, *_ in (*PARAMETERS[1:], *FLAGS):
                is_flag = any(name == row[0] for row in FLAGS)
                text = "true" if is_flag else VALUES.get(name, "100000000")
                expected = self.parse(f"--{name}" if is_flag else f"--{name}={text}")[name]
                self.assertNotEqual(expected, Options()[name], name)
                variable = {"KVNODE_" + name.upper().replace("-", "_"): text}
                self.assertEqual(self.parse(**variable)[name], expected, name)
                self.assertEqual(self.parse(file=f'{name} = "{text}"')[name], expected, name)

    def test_order(self):
        """A flag wins even with the value that is the default."""
        file = "replicas = 7\npartitions = 64\nzone = 'z'\ninsecure = true"
        config = self.parse(
            "--replicas=3",
            file=file,
            KVNODE_REPLICAS="5",
            KVNODE_PARTITIONS="32",
            KVNODE_INSECURE="false",
        ).config
        found = (config.replicas, config.partitions, config.zone, config.insecure)
        self.assertEqual(found, (3, 32, "z", False))

    def test_forms_of_a_file(self):
        text = 'id = "a"\r\npeers = [":8001", ":8002"]\r\ndata_dir = "d"\r\nbackups-max = 2\r\n'
        flags = ("--id=a", "--peers=:8001,:8002", "--backups-max=2")
        expected = self.parse(*flags, f"--data-dir={self.file.parent}/d").config
        for encoding in ("utf-8", "utf-8-sig"):
            self.assertEqual(self.parse(file=text.encode(encoding)).config, expected, encoding)
        self.assertEqual(self.parse(KVNODE_CONFIG=str(self.file)).config, expected)
        listed = self.parse(file='dismiss = ["0123abcd", "4567abcd"]').config
        self.assertEqual(listed.dismiss, ("0123abcd", "4567abcd"))

    def test_utf_16_is_refused(self):
        for encoding in ("utf-16", "utf-16-le", "utf-16-be"):
            self.assertIn("save the file as UTF-8", self.mistake(file="id = 'a'".encode(encoding)))

    def test_a_deep_key_is_not_parsed(self):
        self.patch(tomllib, "loads", self.fail)
        for start, part in (("", "a."), ("[[", '"a\\"" . '), (" [ ", "'.'.")):
            said = self.mistake(file=f"id = 'a'\n{start}{part * 900}a = 1")
            self.assertIn("line 2 has a dotted key", said)

    def test_empty_file_creates_no_cluster(self):
        data = Path(self.mktemp())
        data.mkdir()
        flag = f"--data-dir={data}"
        self.parse("--memory", file="")
        self.assertIn("sets no option", self.one_line())
        for text in ("", "\ufeff\r\n", "# generated\n"):
            self.assertIn("FILE sets no option", self.mistake(flag, file=text))
        self.assertIn("FILE sets no option", self.mistake(flag, KVNODE_CONFIG=str(self.file)))
        self.parse(flag, "--id=a", file="", KVNODE_PEERS=":8001")
        self.parse(flag, "--id=a", "--join=:8002", file="")
        self.parse(flag, file="id = 'a'", KVNODE_ID="b")
        self.parse(flag, f"--config={os.devnull}")
        (data / "CURRENT").touch()
        self.parse(flag, file="")

    def test_home(self):
        for options in (
            self.parse("--data-dir=~/d", HOME="/home/a"),
            self.parse(KVNODE_DATA_DIR="~/d", HOME="/home/a"),
            self.parse(file='data-dir = "~/d"', HOME="/home/a"),
        ):
            self.assertEqual(options.config.data_dir, Path("/home/a/d"))

    def test_variables_of_others(self):
        config = self.parse(
            KVTWIST_PEERS=":8002,:8003",
            KVNODE_PORT="tcp://10.96.0.9:8001",
            KVNODE_PORT_8001_TCP_ADDR="10.96.0.9",
            KVNODE_SERVICE_HOST="10.96.0.9",
            KVNODE_SERVICE_PORT_AMP="8001",
            KVNODE_HTTP_PORT="tcp://10.96.0.10:8101",
            KVNODE_HTTP_SERVICE_PORT="8101",
        ).config
        self.assertEqual(config, self.parse().config)

    def test_mistakes_name_their_source(self):
        for sources, said in (
            (
                {"KVNODE_PEER": ":1"},
                "KVNODE_PEER is no option: did you mean KVNODE_PEERS",
            ),
            ({"KVNODE_PORT": "8001"}, "KVNODE_PORT is no option"),
            ({"KVNODE_PEERS": ""}, "KVNODE_PEERS: the list is empty"),
            ({"KVNODE_MEMORY": "maybe"}, "KVNODE_MEMORY: 'maybe' is neither true nor false"),
            ({"KVNODE_PARTITIONS": "63"}, "partitions is set by KVNODE_PARTITIONS"),
            ({"KVNODE_ADDR": "10.0.0.1:1"}, "addr is set by KVNODE_ADDR"),
            ({"KVNODE_CONFIG": "missing.toml"}, "cannot read --config=missing.toml: No such"),
            ({"file": "datadir = 'x'"}, "FILE: unknown key 'datadir': did you mean data-dir?"),
            ({"file": "config = 'x'"}, "FILE: unknown key 'config'"),
            ({"file": "[node]\nid = 'a'"}, "outside any table"),
            ({"file": "data-dir = 'a'\ndata_dir = 'b'"}, "FILE: data-dir is set twice"),
            ({"file": "id = true"}, "FILE: id must be a string or a number"),
            ({"file": "peers = [1]"}, "FILE: peers must be a list of strings"),
            ({"file": "peers = []"}, "FILE, key peers: the list is empty"),
            ({"file": "join = [':1']\njoin = [':1']\n"}, "join is set twice"),
            ({"file": "join = [':1']\njoin = [':1']"}, "join is set twice"),
            ({"file": r'data-dir = "C:\temp\new"'}, "single quotes"),
            ({"file": r'data-dir = "C:\Users"'}, "key data-dir: put text with backslashes"),
            ({"file": 'data-dir = "\\u0000"'}, "NUL"),
            ({"file": "zone = 'a'", "KVNODE_MEMORY": "1"}, "zone is set by FILE"),
            ({"file": "\nid = a"}, "FILE cannot be read as TOML: Invalid value (at line 2"),
            ({"file": "id = " + "[" * 5000}, "FILE cannot be read as TOML"),
            ({"file": b"id = '\xe9'"}, "line 1 is not UTF-8"),
            ({"file": "#" * (2 << 20)}, "larger than 1 MiB"),
        ):
            self.assertIn(said, self.mistake(**sources))
