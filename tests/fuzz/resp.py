"""Fuzzes what reads bytes from Redis clients.

    python -m tests.fuzz.resp [seconds]

For any bytes, cut into any chunks:

* the parser gives what it gives for the uncut bytes, and arrays as a naive second reader does;
* it holds no more than its limit and the chunk;
* each request gets one well-formed reply from the command table, and raises nothing else.
"""

import random
import sys
import time
from contextlib import suppress

from kvtwist.errors import TooLarge
from kvtwist.proxies.redis.commands.arguments import Databases
from kvtwist.proxies.redis.commands.declaration import bind
from kvtwist.proxies.redis.patterns import Pattern
from kvtwist.proxies.redis.resp import OVERSIZED, Error, Parser, encode, size_bytes
from kvtwist.proxies.redis.view import View
from tests.fuzz.wire import changed, cuts_in
from tests.processes.redis.differential import Commands
from tests.proxies.redis.replies import Incomplete, read_reply, request

BYTES_MAX = 600
SECONDS_DEFAULT = 120.0
BROKEN = "a protocol error"


def parsed(data, cuts):
    parser, requests = Parser(BYTES_MAX), []
    try:
        for start, end in zip([0, *cuts], [*cuts, len(data)], strict=True):
            parser.feed(data[start:end])
            requests += iter(parser.next, None)
            assert parser.held_bytes <= 2 * BYTES_MAX + end - start + 32, parser.held_bytes
    except Error:
        requests.append(BROKEN)
    return requests


def naive_arrays(data):
    """The requests up to the first one that is not exactly as a client library writes it."""
    at = 0
    with suppress(Incomplete, ValueError, KeyError, AssertionError, TypeError):
        while True:
            words, end = read_reply(data, at)
            if not (isinstance(words, list) and words and request(words) == data[at:end]):
                return
            yield words if size_bytes(words) <= BYTES_MAX else OVERSIZED
            at = end


def check_command(words, value):
    with suppress(Error):
        Pattern(words[-1]).matches(value)
    try:
        call = bind(words, Databases(b"r:", 2), b"r:0:")
        reply = call.run(View(dict.fromkeys(call.keys, (value, 1, 5.0)), 10**12))
    except (Error, TooLarge) as error:
        reply = Error(str(error))
    data = encode(reply)
    assert read_reply(data)[1] == len(data), (words, data)


def check(data, cuts):
    requests, arrays = parsed(data, []), [*naive_arrays(data)]
    assert requests[: len(arrays)] == arrays, data
    in_chunks = parsed(data, cuts)
    assert in_chunks == requests, (data, cuts)
    for words in requests:
        if words is not BROKEN:
            check_command(words, words[-1])


def stream(commands, rng):
    pieces = []
    for words in commands.pipeline():
        inline = " ".join(rng.choice(("{}", '"{}"', "'{}'")).format(each) for each in words)
        pieces.append(request(words) if rng.random() < 0.8 else f"{inline}\r\n".encode())
    if rng.random() < 0.1:
        pieces.insert(0, request([b"SET", b"k", rng.randbytes(rng.randrange(2 * BYTES_MAX))]))
    return b"".join(pieces)


def run_random(seconds, seed, inputs_max=float("inf")):
    """Try random inputs for *seconds*, or a given number of them. Returns how many."""
    rng, end, inputs = random.Random(seed), time.monotonic() + seconds, 0
    while time.monotonic() < end and inputs < inputs_max:
        if inputs % 1000 == 0:
            commands = Commands(rng.random())
        data = changed(stream(commands, rng), rng) if rng.random() < 0.95 else rng.randbytes(200)
        check(data, cuts_in(data, rng))
        inputs += 1
    return inputs


if __name__ == "__main__":
    length, first = float(sys.argv[1]) if sys.argv[1:] else SECONDS_DEFAULT, int(time.time())
    print(f"random changes for {length:g} s, seed {first}")
    print(f"{run_random(length, first):,} inputs, none escaped")
