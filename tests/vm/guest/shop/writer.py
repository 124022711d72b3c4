"""Writes numbered keys, and prints the number of each acknowledged one.

It prints each failed call too, and repeats it. With a number as its argument, it checks that many
keys instead.
"""

import random
import sys
import time

from kvtwist.blocking import Client
from kvtwist.errors import KvtwistError


def value(number):
    return random.Random(number).randbytes(5000)


def write(kv):
    number = 0
    while True:
        try:
            kv.put(f"written:{number}", value(number))
        except KvtwistError as error:
            print(f"failed at {time.strftime('%T')}: {error!r}", flush=True)
        else:
            print(number, flush=True)
            number += 1
        time.sleep(0.5)  # the nodes need the only processor too


def check(kv, count):
    wanted = {f"written:{number}": value(number) for number in range(count)}
    records = kv.with_timeout(60).get_many(wanted)
    print("lost:", [key for key in wanted if not records[key] or records[key].value != wanted[key]])


with Client() as client:
    if sys.argv[1:]:
        check(client, int(sys.argv[1]))
    else:
        write(client)
