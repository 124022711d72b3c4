"""A program of a user of py-consul. Its arguments are the ports of two proxies."""

import sys
from concurrent.futures import ThreadPoolExecutor
from unittest import TestCase

check = TestCase()


def keys(one, two):
    check.assertIsNone(one.kv.get("py/é b")[1])
    check.assertTrue(one.kv.put("py/é b", b"\0\xff", cas=0, flags=7))
    check.assertFalse(two.kv.put("py/é b", "late", cas=0))
    _, found = two.kv.get("py/é b", consistency="consistent")
    check.assertEqual((found["Value"], found["Flags"]), (b"\0\xff", 7))
    one.txn.put([{"KV": {"Verb": "set", "Key": f"py/d/{e}", "Value": "dg=="}} for e in "ab"])
    check.assertEqual(two.kv.get("py/", keys=True, separator="/")[1], ["py/d/", "py/é b"])
    check.assertTrue(one.kv.delete("py/é b", cas=found["ModifyIndex"]))
    check.assertEqual([each["Value"] for each in two.kv.get("py/", recurse=True)[1]], [b"v"] * 2)
    check.assertTrue(one.kv.delete("py/", recurse=True))
    check.assertIsNone(two.kv.get("py/", recurse=True)[1])


def election(one, two, pool):
    first, second = (e.session.create(ttl=600, lock_delay=0, behavior="delete") for e in (one, two))
    check.assertTrue(one.kv.put("py/leader", "one", acquire=first))
    check.assertFalse(two.kv.put("py/leader", "two", acquire=second))
    check.assertEqual(two.session.renew(first)["ID"], first)
    index, found = one.kv.get("py/leader")
    check.assertEqual(found["Session"], first)
    waiting = pool.submit(two.kv.get, "py/leader", index=index)
    check.assertRaises(TimeoutError, waiting.result, 0.3)
    check.assertTrue(one.session.destroy(first))
    check.assertIsNone(waiting.result()[1])
    check.assertIsNone(two.session.info(first)[1])
    check.assertTrue(two.kv.put("py/leader", "two", acquire=second))


def agent(client):
    from consul import ConsulException

    itself = client.agent.self()
    check.assertEqual(itself["Member"]["Name"], itself["Config"]["NodeName"])
    check.assertEqual(client.status.peers(), [client.status.leader()])
    check.assertEqual(client.catalog.datacenters(), ["dc1"])
    check.assertRaisesRegex(ConsulException, "does not serve", client.agent.services)
    for call in (client.agent.service.register, client.health.service):
        check.assertRaisesRegex(ConsulException, "does not serve", call, "web")
    check.assertTrue(client.kv.put("py/slash", "v"))
    check.assertEqual(client.kv.get("py//slash")[1]["Value"], b"v")
    check.assertTrue(client.kv.put("py//slash", "lost"))  # `requests` drops the body at a 301
    check.assertIsNone(client.kv.get("py/slash")[1]["Value"])


def add(client, times=25):
    while times:
        _, found = client.kv.get("py/count")
        times -= client.kv.put("py/count", str(int(found["Value"]) + 1), cas=found["ModifyIndex"])


def main():
    from consul import Consul

    one, two = (Consul(host="127.0.0.1", port=int(port)) for port in sys.argv[1:])
    keys(one, two)
    agent(one)
    with ThreadPoolExecutor(2) as pool:
        election(one, two, pool)
        one.kv.put("py/count", "0")
        list(pool.map(add, (one, two)))
    check.assertEqual(one.kv.get("py/count")[1]["Value"], b"50")
    print("done")


if __name__ == "__main__":
    main()
