"""What 0.5.0 promises if addresses lead to the wrong cluster, and of the HTTP proxy's options."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor, wait

from kvtwist.blocking import Client
from kvtwist.errors import NotDone, Unavailable
from tests.releases.promises.tools import HANG_SECONDS, equal, http, index, raises


def a_pinned_client_refuses_another_cluster(servers):
    status = subprocess.check_output((*servers.kvcli(), "--json", "status"))
    cluster_id, stray = json.loads(status)["cluster_id"], servers.node("--memory")
    with Client(stray, cluster_id=cluster_id, timeout_seconds=2) as kv, raises(NotDone):
        kv.put("pinned", "wrong")
    with Client(f"{stray},{servers.peers}", cluster_id=cluster_id) as kv:
        kv.put("pinned", "right")
    with Client(stray) as wrong, Client(servers.peers) as right:
        equal((wrong.get("pinned"), right.get("pinned").value), (None, b"right"))


def a_client_does_not_guess_between_two_clusters(servers):
    peers = f"{servers.peers},{servers.node('--memory')}"
    with Client(peers, timeout_seconds=3) as kv, raises(Unavailable):
        kv.get("either")


def always_write_raises_the_index(servers):
    proxy, indexes = servers.proxy("kvhttp", servers.peers, "--always-write"), []
    for _ in range(2):
        http(proxy, "PUT", "kv/always", b"same")
        indexes.append(index(proxy, "always"))
    assert indexes[0] < indexes[1]


def a_read_outlasts_a_short_outage_unless_it_has_a_timeout(servers):
    node = servers.node("--memory")
    patient = servers.proxy("kvhttp", node)
    others = [servers.proxy("kvhttp", node, each) for each in ("--timeout=3", "--read-timeout=3")]
    for proxy in (patient, *others):
        http(proxy, "PUT", "kv/outage", b"value")
    with ThreadPoolExecutor() as threads:
        with servers.frozen(node):
            reads = [threads.submit(http, each, "GET", "kv/outage") for each in (patient, *others)]
            wait(reads[1:], HANG_SECONDS)
            wait(reads[:1], 1)
        equal([each.result().status for each in reads], [200, 500, 500])
