"""``kvcli queue dashboard``: serves the queue dashboard for any cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import click

from kvtwist.cli.data.command import data_command
from kvtwist.cli.group import bytes_argument
from kvtwist.cli.queues.commands import queue_group
from kvtwist.cli.show import Printer
from kvtwist.core.address import LOOPBACK, Address

if TYPE_CHECKING:
    from kvtwist.client import Client

COUNT_MAX: Final = 10_000


@data_command(in_shell=False, group=queue_group)
@bytes_argument("prefix", default="")
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    default=8191,
    show_default=True,
    metavar="PORT",
    help="The port on 127.0.0.1. From another machine, use an SSH tunnel.",
)
@click.option(
    "--count-max",
    type=click.IntRange(1),
    default=COUNT_MAX,
    show_default=True,
    metavar="N",
    help="Stop counting the jobs of a queue when one state has more than N.",
)
async def dashboard(
    client: Client, printer: Printer, prefix: bytes, port: int, count_max: int
) -> int:
    """Serve a web page of queues, workers and jobs, until Ctrl-C.

    It shows the queues whose names begin with PREFIX. The printed address ends with a secret.
    Anyone on this machine who has it can read, retry and cancel jobs with your certificate.
    """
    from twisted.internet import reactor
    from twisted.internet.defer import Deferred

    from kvtwist.cli.queues.dashboard.server import QueueDashboard
    from kvtwist.web.posts import new_secret
    from kvtwist.web.server import HttpPort

    server, secret = QueueDashboard(client, prefix, count_max), new_secret()
    await server.index()  # a wrong address or certificate fails here, and not in the browser
    HttpPort(reactor, Address(LOOPBACK, port), {}, server.paths(secret, "/")).listen("--port")
    printer.line(f"Dashboard: http://localhost:{port}/#{secret}")
    printer.flush()
    return await Deferred[int]()
