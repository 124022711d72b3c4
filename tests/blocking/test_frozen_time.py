"""The blocking client in tests that replace the clock. Each test is a program of its own."""

import os
import subprocess
import sys

from twisted.trial.unittest import SynchronousTestCase

from kvtwist.runtime.real_clock import real_seconds
from tests.client.test_lifetime import ProgramCase
from tests.processes.nodes import free_ports

FREEZEGUN = "from freezegun import freeze_time as frozen\n"
TIME_MACHINE = """
import time_machine
def frozen(when):
    return time_machine.travel(when, tick=False)
"""


class FreezegunTests(ProgramCase):
    start = FREEZEGUN

    def test_the_first_call(self):
        program = """
with frozen("2024-01-01"):
    kv = blocking.Client(peers)
    kv.put("a", "1")
    kv.queue("mail").put("first")
    kv.queue("mail").work(lambda job: print(job.value), until_empty=True)
print(kv.get("a").value)
"""
        self.assert_prints(self.start + program, "b'first'\nb'1'\n")

    def test_a_timeout(self):
        program = f"""
kv = blocking.Client(":{free_ports(1)[0]}", timeout_seconds=0.2)
import logging; logging.disable()
for when in ("2024-01-01", "2124-01-01"):
    with frozen(when):
        fails(Unavailable, lambda: kv.get("a"))
"""
        self.assert_prints(self.start + program, "")

    def test_locks_and_ttls_follow_the_real_time(self):
        program = """
kv = blocking.Client(peers)
kv.put("session", "", ttl_seconds=60)
with kv.lock("report", ttl_seconds=1.5) as held:
    for when in ("2024-01-01", "2124-01-01"):
        with frozen(when):
            kv.put("brief", "", ttl_seconds=0.1)
            time.sleep(1.7)
            held.check()
            kv.queue("mail").put(when)
            print(kv.get("brief"), bool(kv.get("session")))
    held.check()
"""
        self.assert_prints(self.start + program, "None True\n" * 2)

    def test_the_thread_survives_the_ends_of_freezes(self):
        program = """
kv, is_over = blocking.Client(peers), threading.Event()
def work():
    while not is_over.is_set():
        kv.increment("count")
(busy := threading.Thread(target=work)).start()
for _ in range(100):
    with frozen("2024-01-01"):
        kv.get("count")
is_over.set()
busy.join()
print(kv.delete("count"))
"""
        self.assert_prints(self.start + program, "True\n")


class TimeMachineTests(FreezegunTests):
    start = TIME_MACHINE


class AsyncioTests(ProgramCase):
    def test_with_real_asyncio(self):
        program = f"""
async def main():
    async with aio.Client(peers) as kv:
        await kv.queue("mail").put("")
    async with aio.Client(":{free_ports(1)[0]}", timeout_seconds=0.2) as kv:
        print(type((await asyncio.gather(kv.get("a"), return_exceptions=True))[0]).__name__)
import logging; logging.disable()
with frozen("2024-01-01", real_asyncio=True):
    asyncio.run(main())
"""
        self.assert_prints(FREEZEGUN + program, "Unavailable\n")


class ClockTests(SynchronousTestCase):
    skip = "Windows has no other monotonic clock" if os.name == "nt" else None

    def test_an_import_within_a_freeze(self):
        """Django imports a cache's backend at its first use."""
        program = f"""{FREEZEGUN}
with frozen("2024-01-01"):
    from kvtwist.runtime.real_clock import real_seconds
    print(real_seconds())
"""
        before = real_seconds()
        printed = subprocess.check_output([sys.executable, "-c", program], timeout=40)
        self.assertTrue(before < float(printed) < real_seconds())
