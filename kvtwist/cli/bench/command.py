"""``kvcli bench``: its options and help."""

from __future__ import annotations

import os
from functools import partial

import click

from kvtwist.cli.confirmation import confirm_in_cluster, yes_option
from kvtwist.cli.group import Invocation, cli, finite, json_too
from kvtwist.cli.quantities import DURATION, size_between


@cli.command()
@click.option(
    "--workload",
    type=click.Choice(["put", "get", "mixed"]),
    default="mixed",
    show_default=True,
    help="The operations to send.",
)
@click.option(
    "--read-share",
    type=click.FloatRange(0, 1),
    callback=finite,
    metavar="SHARE",
    help="The share of gets in a mixed workload, from 0 to 1.  [default: 0.5]",
)
@click.option(
    "--in-flight",
    type=click.IntRange(1, 100_000),
    default=64,
    show_default=True,
    help="The number of operations that wait for an answer at any time.",
)
@click.option(
    "--value-bytes",
    type=size_between(0, 1 << 30),
    default=100,
    show_default=True,
    help="Length of each value.",
)
@click.option(
    "--keys",
    type=click.IntRange(1, 10_000_000),
    default=10_000,
    show_default=True,
    help="The number of different keys.",
)
@click.option(
    "--prefix",
    default="bench:",
    show_default=True,
    help="The prefix of all keys; a number follows.",
)
@click.option(
    "--distribution",
    type=click.Choice(["uniform", "zipf"]),
    default="uniform",
    show_default=True,
    help="Use all keys equally often, or a few keys much more often.",
)
@click.option(
    "--zipf-exponent",
    type=click.FloatRange(0, 10),
    callback=finite,
    metavar="EXPONENT",
    help="A higher value makes zipf more uneven.  [default: 0.99, as in YCSB]",
)
@click.option(
    "--seconds",
    type=DURATION,
    help="End after this time.  [default: 10, unless there is a --count]",
)
@click.option("--count", type=click.IntRange(min=1), help="End after this number of operations.")
@click.option(
    "--seed",
    type=int,
    default=1,
    show_default=True,
    help="The same seed sends the same operations in the same order.",
)
@click.option("--no-prepare", is_flag=True, help="Do not write any keys before the measurement.")
@yes_option
@json_too
@click.pass_obj
def bench(
    invocation: Invocation,
    workload: str,
    read_share: float | None,
    in_flight: int,
    value_bytes: int,
    keys: int,
    prefix: str,
    distribution: str,
    zipf_exponent: float | None,
    seconds: float | None,
    count: int | None,
    seed: int,
    no_prepare: bool,
) -> None:
    """Measure the rate and latency of gets and puts under load.

    A fixed number of operations is in flight; when one ends, the next starts. So this shows the
    highest rate that the cluster reaches, and the latencies at that rate. --in-flight=1 shows the
    latencies without a queue.

    \b
    kvcli bench
    kvcli bench --workload=get --in-flight=256 --seconds=30
    kvcli bench --distribution=zipf --count=100000 --json

    The keys are bench:0, bench:1, and so on. They stay there afterwards. Their old values are
    OVERWRITTEN by puts. If such keys exist outside bench:, it asks first, or needs --yes without a
    terminal. If the workload has gets, the missing keys are written before the measurement, and so
    are keys under bench: that have another size. The report shows the sizes that were really read
    and written. Failed operations are counted by error, without their latencies. One kvcli uses one
    processor core. If that core is busy, run several, and add their rates.

    Ctrl-C ends the measurement early, with a report. Exits with 0 if every operation was done (also
    a get of a missing key). Exits with 5 if the outcome of a put is unknown, otherwise with 3.
    """
    from kvtwist.cli.bench.bench import overwritten, run_bench
    from kvtwist.cli.bench.workload import Workload

    if read_share is not None and workload != "mixed":
        raise click.UsageError("--read-share works only with --workload=mixed")
    if zipf_exponent is not None and distribution != "zipf":
        raise click.UsageError("--zipf-exponent works only with --distribution=zipf")
    shares = {"put": 0.0, "get": 1.0, "mixed": 0.5 if read_share is None else read_share}
    exponent = 0.99 if zipf_exponent is None else zipf_exponent
    wanted = Workload(
        read_share=shares[workload],
        in_flight=in_flight,
        value_bytes=value_bytes,
        keys=keys,
        prefix=os.fsencode(prefix),
        zipf_exponent=exponent if distribution == "zipf" else None,
        seconds=10.0 if seconds is None and count is None else seconds,
        count=count,
        seed=seed,
        prepare=not no_prepare,
    )
    if wanted.read_share < 1 and not wanted.has_own_keys:
        confirm_in_cluster(invocation, "overwrite", partial(overwritten, wanted), needs_yes=True)
    run_bench(invocation.client, invocation.printer, wanted)
