"""Sends the same random commands to the proxy and to Redis 7.0, and compares the replies.

    python -m tests.processes.redis.differential FIRST_SEED LAST_SEED

Two connections to each server take turns, so that one can change what the other watches. TTLs are
hours long and all different, so no reply depends on how fast a server is.
"""

import sys
import time
from contextlib import ExitStack, closing
from hashlib import sha1
from itertools import count
from random import Random

from tests.processes.redis.servers import Caller, Servers

KEYS = [b"a", b"b", b"ab", b"{t}1", b"{t}2", b"", b"\xff\r\n", b"a*", b"]"]
NUMBERS = [0, 1, -1, 2, 3, -3, 7, 20, -100, 2**63 - 1, -(2**63), 2**63, "x", "1.5", "+1", "01", ""]
FLOATS = ["0.5", "-1.25", "3", "1e3", "-0", ".5", "2.", "inf", "nan", " 1", "1e", "", "1e99999"]
TEXTS = [
    b"",
    b"v",
    b"ohmytext",
    b"mynewtext",
    b"abcabba",
    b"\0\xff\r\n",
    b"10",
    b"-5",
    b" 1",
    b"1.5",
]
GLOBS = ["*", "a*", "?", "*b", "[ab]", "[^a]*", "[a-c]?", "[c-a]", "a\\*", "{t}?", "[", "[]]", "\\"]
SCRIPTS = [
    "return redis.call('get', KEYS[1])",
    "return redis.call('set', KEYS[1], ARGV[1])",
    "return {redis.call('incrby', KEYS[1], ARGV[1]), redis.call('mget', KEYS[1], KEYS[2])}",
    "return redis.pcall('incrby', KEYS[1], ARGV[1])",
    "redis.call('append', KEYS[2], 'x') return redis.call('incr', KEYS[1])",
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0",
    "redis.call('set', KEYS[1], 2.5) return redis.call('rename', KEYS[1], KEYS[2])",
    "return {pcall(redis.call, 'incr', KEYS[1])}",
    "return {redis.call('exists', unpack(KEYS)), redis.call('type', KEYS[1]).ok, #ARGV}",
    "return {1, -2.9, 'x', true, false, {ok = 'A'}, {err = 'B c'}, {}, nil, 2}",
    "return {redis.status_reply(ARGV[1]), redis.sha1hex(ARGV[1]), tonumber(ARGV[1])}",
    "return redis.error_reply('MY own')",
    "return redis.error_reply('-oops')",
    "error('boom')",
    "\nreturn nothing",
    "x = 1",
    "return (",
    "return redis.call()",
    "return redis.call('get', {})",
    "return cjson.encode({ARGV[1], 1.5, {k = cjson.null}, {}, true, 'a/b'})",
    'local t = cjson.decode(\'[1, {"a": "\\\\u00e9"}, null]\') return {t[1], t[2].a, #t}',
    "#!lua\nreturn {redis.call('setnx', KEYS[1], ARGV[1])}",
]

# A word in lower case stands for a random argument. A last "..." repeats the arguments.
FORMS = """
    GET key | GET key | MGET key ... | STRLEN key | GETRANGE key number number | GETDEL key
    SUBSTR key number number | SET key value | SET key value | SET key value setting setting
    SET key value setting | SETNX key value | SETEX key seconds value | PSETEX key ms value
    GETSET key value | GETEX key | GETEX key setting | MSET key value ... | MSETNX key value ...
    APPEND key value | SETRANGE key offset value | INCR key | DECR key | INCRBY key number
    DECRBY key number | INCRBYFLOAT counter float | LCS key key | LCS key key lcs lcs
    DEL key ... | UNLINK key | EXISTS key ... | TOUCH key ... | TYPE key | PERSIST key
    EXPIRE key seconds | EXPIRE key seconds flag | PEXPIRE key ms flag flag | EXPIREAT key at flag
    PEXPIREAT key at_ms | TTL key | PTTL key | EXPIRETIME key | PEXPIRETIME key
    RENAME key key | RENAMENX key key | COPY key key | COPY key key copy copy | MOVE key database
    PING | PING value | ECHO value | EVAL script 2 key key value | EVAL script number key key value
    EVAL script 2 key key value | EVALSHA digest 2 key key value | EVAL_RO script 2 key key value
"""
OUTSIDE_MULTI = """
    SELECT database | KEYS glob | DBSIZE | SCAN 0 MATCH glob COUNT 999 | SCAN 0 COUNT 999 TYPE kind
    WATCH key ... | WATCH key | UNWATCH | EXEC | DISCARD | CLIENT SETNAME value | CLIENT GETNAME
"""
TIMES = {"TTL": 1, "PTTL": 1000, "EXPIRETIME": 1, "PEXPIRETIME": 1000}
TOLERANCE_SECONDS = 300


def forms(text):
    return [each.split() for line in text.splitlines() for each in line.split("|") if each.strip()]


class Commands:
    def __init__(self, seed):
        self.random = Random(seed)
        self._hours = iter(self.random.sample(range(1, 100_000), 20_000))
        self._now = int(time.time())

    def time(self, unit, start=0):
        if self.random.random() < 0.15:
            return self.random.choice(
                [0, -1, "x", 2**63 - 1 if unit == 1 else "", *[1] * bool(start)]
            )
        return (start + 3600 * next(self._hours)) * unit

    def argument(self, kind):
        one_of, when = self.random.choice, self.time
        choices = {
            "key": KEYS,
            "counter": ["float"],
            "value": TEXTS,
            "number": NUMBERS,
            "float": FLOATS,
            "offset": [0, 1, 5, 12, -1, "x"],
            "flag": ["NX", "xx", "GT", "LT", "NO"],
            "database": [0, 0, 1, 1, 15, 16, -1],
            "glob": GLOBS,
            "kind": ["string", "STRING", "list"],
            "script": SCRIPTS,
            "digest": [sha1(each.encode()).hexdigest() for each in (*SCRIPTS[:9], "none")],
        }
        if kind in choices:
            return [one_of(choices[kind])]
        makers = {
            "seconds": lambda: [when(1)],
            "ms": lambda: [when(1000)],
            "at": lambda: [when(1, self._now)],
            "at_ms": lambda: [when(1000, self._now)],
            "lcs": lambda: one_of([["LEN"], ["IDX"], ["idx", "WITHMATCHLEN"], ["MINMATCHLEN", 2]]),
            "copy": lambda: one_of([["REPLACE"], ["DB", *self.argument("database")], ["DB"]]),
            "setting": lambda: self.filled(
                one_of(forms("NX|XX|GET|KEEPTTL|PERSIST|EX seconds|PX ms|EXAT at|PXAT at_ms"))
            ),
        }
        return makers[kind]() if kind in makers else [kind]

    def filled(self, form):
        name, *kinds = form
        if kinds[-1:] == ["..."]:
            kinds = kinds[:-1] * self.random.randint(1, 4)
        return [name, *(word for kind in kinds for word in self.argument(kind))]

    def command(self, text=FORMS):
        words = self.filled(self.random.choice(forms(text)))
        if self.random.random() < 0.02 and words[0] not in ("SCAN", "CLIENT", "EXEC"):
            return words[:-1] or [*words, "more"]
        return words

    def pipeline(self):
        chance, some = self.random.random(), range(self.random.randint(0, 5))
        if chance < 0.15:
            end = "EXEC" if self.random.random() < 0.9 else "DISCARD"
            return [["MULTI"], *(self.command() for _ in some), [end]]
        if chance < 0.35:
            return [self.command(OUTSIDE_MULTI)]
        if chance < 0.355:
            return [[self.random.choice(["FLUSHDB", "FLUSHALL"])]]
        return [self.command() for _ in range(self.random.choice([1, 1, 1, 2, 12]))]


def comparable(commands, replies):
    """Each command with its reply, also those inside a transaction."""
    for command, reply in zip(commands, replies, strict=True):
        if command == ["EXEC"] and isinstance(reply, list):
            yield from comparable(commands[1:-1], reply)
        elif command[0] == "KEYS" and isinstance(reply, list):
            yield command, sorted(reply)
        elif command[0] == "SCAN":
            yield command, [reply[0], sorted(reply[1])]
        else:
            yield command, reply


def agree(command, ours, theirs):
    if command[0] in TIMES and isinstance(ours, int) and isinstance(theirs, int) and theirs > 0:
        return abs(ours - theirs) <= TOLERANCE_SECONDS * TIMES[command[0]]
    return ours == theirs


def compare(ports, seed, pipelines):
    """Returns how many commands were compared.

    :param ports: of the proxy, and of Redis.
    """
    made, compared = Commands(seed), count()
    with ExitStack() as stack:
        pairs = [[stack.enter_context(closing(Caller(port))) for port in ports] for _ in range(2)]
        for caller in pairs[0]:
            caller.pipeline([["FLUSHALL"], *(["SCRIPT", "LOAD", each] for each in SCRIPTS)])
        for caller in pairs[1]:
            caller("HELLO 3")
        for step in range(pipelines):
            commands, pair = made.pipeline(), made.random.choice(pairs)
            ours, theirs = ([*comparable(commands, each.pipeline(commands))] for each in pair)
            for (command, mine), (_, other) in zip(ours, theirs, strict=False):
                next(compared)
                assert agree(command, mine, other) and len(ours) == len(theirs), (
                    f"seed {seed}, step {step}: {command}\n proxy: {mine!r}\n Redis: {other!r}"
                    f"\n in {commands}"
                )
    return next(compared)


if __name__ == "__main__":
    with closing(Servers(1)) as servers:
        servers.found()
        both = servers.proxy()[0], servers.redis()
        for each in range(int(sys.argv[1]), int(sys.argv[2]) + 1):
            try:
                print(f"seed {each}: {compare(both, each, 500)} commands agree", flush=True)
            except AssertionError as difference:
                print(difference, flush=True)
