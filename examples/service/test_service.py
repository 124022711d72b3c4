"""Run ``pytest`` in this folder. ``pytest.ini`` sends the service's client to three test nodes."""

import signal
import subprocess
import sys
import time
from pathlib import Path

import service
from fastapi.testclient import TestClient


def post(web, number, net="10"):
    return web.post(f"/invoices/{number}", params={"customer": "alice", "net": net})


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_the_limit_follows_valid_settings(kvtwist_client):
    with TestClient(service.app) as web:
        assert [post(web, number).status_code for number in range(6)] == [202] * 5 + [429]
        kvtwist_client.put_json("shop/config/web", {"per_minute": 100})
        wait_until(lambda: "web" in service.app.state.config)
        assert post(web, 7).status_code == 202
        kvtwist_client.put_json("shop/config/web", {"per_minute": "lots"})
        wait_until(lambda: service.app.state.config.invalid)
        assert [post(web, 8).status_code for _ in range(2)] == [202, 409]
        assert web.get("/jobs/8").json() == ["pending", None]


def test_bad_requests_are_refused():
    with TestClient(service.app) as web:
        for net in ("1e1000000", "-1e1000000", "nan"):
            assert post(web, 1, net).status_code == 422
        assert web.get("/jobs/1?wait=-1").status_code == 422
        assert post(web, "9" * 300).status_code == 422
        assert web.get("/jobs/" + "9" * 300).status_code == 422
        assert web.post("/invoices/1", params={"customer": "a" * 5000, "net": 1}).status_code == 422


def test_a_misspelt_setting_changes_nothing(kvtwist_client):
    kvtwist_client.put_json("shop/config/web", {"per_minute": 1})
    with TestClient(service.app) as web:
        kvtwist_client.put_json("shop/config/web", {"per_minut": 1})
        wait_until(lambda: service.app.state.config.invalid)
        assert [post(web, number).status_code for number in (1, 2)] == [202, 429]


def test_a_count_without_a_ttl_gets_one(kvtwist_client):
    kvtwist_client.put("shop/rate/alice", "5")
    with TestClient(service.app) as web:
        assert post(web, 1).status_code == 429
    assert kvtwist_client.get("shop/rate/alice").ttl_seconds


def test_jobs_and_reports_survive_the_loss_of_each_node(kvtwist_cluster, kvtwist_client):
    kvtwist_client.put_json("shop/config/web", {"per_minute": "lots"})  # stops nothing
    kvcli = Path(sys.executable).with_name("kvcli")
    command = [kvcli, "queue", "work", "service:HANDLERS", "--schedules=service:SCHEDULES"]
    workers = [subprocess.Popen(command, cwd=Path(__file__).parent) for _ in range(2)]
    try:
        with TestClient(service.app) as web:
            post(web, 0, net="-1")
            state, error = web.get("/jobs/0?wait=60").json()
            assert state == "dead" and "negative" in error
            for number in (1, 2, 3):
                kvtwist_cluster.kill(f"node-{number}")
                assert post(web, number).status_code == 202
                assert web.get(f"/jobs/{number}?wait=60").json() == ["done", {"gross": "12.0"}]
                kvtwist_cluster.start(f"node-{number}")
        wait_until(lambda: kvtwist_client.get_json("shop/report") == 29)
    finally:
        workers[0].terminate()
        workers[1].send_signal(signal.SIGINT)
    assert [worker.wait(20) for worker in workers] == [0, 0]
