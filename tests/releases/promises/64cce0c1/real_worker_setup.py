"""The guide "Worker setup" of 0.8.0, and its new rules for timeouts and children."""

import os
import subprocess
from pathlib import Path
from tempfile import mkdtemp

from kvtwist.blocking import Client
from tests.releases.promises.tools import HANG_SECONDS, equal

_VARIABLE = """
import contextvars
user = contextvars.ContextVar("user", default="unset")
user.set("import")

def handle(job):
    print(user.get(), flush=True)
    user.set("job")

async def handle_async(job):
    handle(job)
"""
_DOTENV = """
import io, dotenv
from kvtwist.blocking import Client
dotenv.load_dotenv(stream=io.StringIO("KVTWIST_PEERS=%s"))
kv = Client()

def handle(job):
    print(kv.get("setup-cluster").value.decode(), flush=True)
"""


def _work(servers, module, *options, handler="handle", has_peers=True):
    """Run a worker on a new queue with two jobs. Returns the words that it prints, and its log."""
    directory = Path(mkdtemp(prefix="setup-", dir=servers.directory))
    (directory / "app.py").write_text(module)
    with Client(servers.peers) as kv:
        kv.put("setup-cluster", "ours")
        for value in ("1", "2"):
            kv.queue(directory.name).put(value)
    kvcli = [each for each in servers.kvcli() if has_peers or not each.startswith("--peers")]
    work = ("queue", "work", f"app:{handler}", directory.name, "--attempts=1", "--until-empty")
    done = subprocess.run(
        (*kvcli, *work, *options),
        cwd=directory,
        env={name: value for name, value in os.environ.items() if name != "KVTWIST_PEERS"},
        capture_output=True,
        text=True,
        timeout=3 * HANG_SECONDS,
    )
    equal(done.returncode, 0, done.stderr)
    return done.stdout.split(), done.stderr


def the_import_chooses_the_cluster(servers):
    printed, _ = _work(servers, _DOTENV % servers.peers, "--pool=process", has_peers=False)
    equal(printed, ["ours"] * 2)


def the_flag_takes_precedence_over_the_import(servers):
    equal(_work(servers, _DOTENV % servers.unused_address())[0], ["ours"] * 2)


def an_import_that_demands_the_variable_gets_the_default(servers):
    module = "import os; print(os.environ['KVTWIST_PEERS'], flush=True); os._exit(0)"
    equal(_work(servers, module, has_peers=False)[0], [":8001"])


def jobs_in_the_pool_begin_with_the_variables_of_the_import(servers):
    equal(_work(servers, _VARIABLE, "--pool=process")[0], ["import"] * 2)


def jobs_of_one_slot_begin_with_the_variables_of_the_import(servers):
    equal(_work(servers, _VARIABLE)[0], ["import"] * 2)


def async_jobs_begin_with_the_variables_of_the_import(servers):
    equal(_work(servers, _VARIABLE, "--keep-context", handler="handle_async")[0], ["import"] * 2)


def jobs_of_several_threads_begin_without_them(servers):
    equal("".join(_work(servers, _VARIABLE, "--concurrency=2")[0]), "unset" * 2)


def keep_context_keeps_what_a_job_sets(servers):
    equal(_work(servers, _VARIABLE, "--keep-context")[0], ["import", "job"])


def jobs_have_a_pushed_flask_context(servers):
    module = """
import flask
flask.Flask("shop").app_context().push()

def handle(job):
    print(flask.current_app.name, flush=True)
"""
    equal(_work(servers, module, "--pool=process")[0], ["shop"] * 2)


def each_job_has_a_copy_of_the_decimal_context(servers):
    module = """
import decimal, os
decimal.getcontext().prec = 3

def handle(job):
    os.write(1, b"%d " % decimal.getcontext().prec)
    decimal.getcontext().prec = 9
"""
    for option in ("--concurrency=1", "--concurrency=2"):
        equal(_work(servers, module, option)[0], ["3"] * 2)


def a_timeout_shows_where_the_handler_was(servers):
    module = """
import asyncio

async def wait_for_the_bank():
    await asyncio.Event().wait()

async def handle(job):
    await wait_for_the_bank()
"""
    assert "wait_for_the_bank" in _work(servers, module, "--job-timeout=0.5")[1]


def a_child_that_cannot_start_is_tried_again(servers):
    module = """
import os
if os.path.exists("broken"):
    os.remove("broken")
    print("failed", flush=True)
    raise ImportError("in the middle of a deploy")

def handle(job):
    print(job.value.decode(), flush=True)
    if job.value == b"1":
        open("broken", "w").close()
"""
    printed, _ = _work(servers, module, "--pool=process", "--jobs-per-process=1")
    equal(printed, ["1", "failed", "2"])
