"""The guide "Worker setup" of 0.9.0: the flags for contexts, and a worker without a cluster."""

import os
import subprocess
from pathlib import Path
from tempfile import mkdtemp

from kvtwist.blocking import Client
from tests.releases.promises.tools import HANG_SECONDS, equal

_VARIABLES = """
import contextvars, decimal
decimal.getcontext().prec = 3
user = contextvars.ContextVar("user", default="unset")
user.set("import")

def handle(job):
    print(user.get(), decimal.getcontext().prec, flush=True)
    user.set("job")
"""
_OBJECTS = """
import contextvars

class Scope:
    user = "import"

    def __copy__(self):
        copy = Scope()
        copy.user = self.user
        return copy

scope, seen = contextvars.ContextVar("scope"), contextvars.ContextVar("seen")
scope.set(Scope())
seen.set([])

def handle(job):
    print(scope.get().user, len(seen.get()), flush=True)
    scope.get().user = "job"
    seen.get().append(job.id)

async def handle_async(job):
    handle(job)
"""


def _work(servers, module, *options, handler="handle", has_peers=True):
    """Run a worker on a new queue with two jobs. Returns the lines that it prints."""
    directory = Path(mkdtemp(prefix="context-", dir=servers.directory))
    (directory / "app.py").write_text(module)
    with Client(servers.peers) as kv:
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
    return done.stdout.splitlines()


def empty_context_gives_jobs_nothing_from_the_import(servers):
    equal(_work(servers, _VARIABLES, "--empty-context"), ["unset 28"] * 2)


def with_keep_context_only_the_first_job_starts_empty(servers):
    equal(_work(servers, _VARIABLES, "--empty-context", "--keep-context"), ["unset 28", "job 28"])


def jobs_get_copies_of_values_that_define_copy_and_share_the_others(servers):
    for handler in ("handle", "handle_async"):
        equal(_work(servers, _OBJECTS, handler=handler), ["import 0", "import 1"])


def keep_context_shares_all_objects(servers):
    for handler in ("handle", "handle_async"):
        equal(_work(servers, _OBJECTS, "--keep-context", handler=handler), ["import 0", "job 1"])


def the_default_cluster_does_not_hide_a_fallback(servers):
    module = "import os; print(os.getenv('KVTWIST_PEERS', 'fallback'), flush=True); os._exit(0)"
    equal(_work(servers, module, has_peers=False), ["fallback"])


def an_import_that_fails_without_the_variable_runs_a_second_time(servers):
    module = """
import os
print("import", flush=True)
print(os.environ["KVTWIST_PEERS"], flush=True)
os._exit(0)
"""
    equal(_work(servers, module, has_peers=False), ["import", "import", ":8001"])
