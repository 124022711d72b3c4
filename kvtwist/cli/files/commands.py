"""The commands of ``kvcli`` for data directories and backups, with their options and help."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import click

from kvtwist.cli.group import Invocation, cli, json_too
from kvtwist.cli.quantities import DURATION
from kvtwist.runtime.startup import end_imports

_digest = click.option(
    "--digest",
    metavar="HEX",
    help="Refuse FILE unless it has this digest, which `kvcli backup` printed.",
)


@cli.command()
@click.argument("directory", type=click.Path(path_type=Path), metavar="DIR|FILE")
@_digest
@json_too
@click.pass_obj
def check(invocation: Invocation, directory: Path, digest: str | None) -> None:
    """Verify a backup, or a stopped node's data directory.

    Reads every record, verifies its checksum, and checks that all parts fit together. Changes
    nothing. For DIR, prints how much was checked of each kind, and the first problems. For FILE,
    prints its number of keys, time and digest. With - as FILE, reads standard input.

    Exits with 0 if there are no problems, and with 1 if there are some. Exits with 2 if it is
    neither a readable data directory nor a backup. Exits with 3 if a running node uses DIR.
    """
    from kvtwist.cli.files.check import check_backup, run_check

    if str(directory) == "-" or not os.path.isdir(directory):
        end_imports()
        sys.exit(check_backup(directory, digest, invocation.printer))
    if digest is not None:
        raise click.UsageError(f"--digest is for a backup, and {directory} is a directory")
    _need_rocksdict()
    end_imports()
    sys.exit(run_check(directory, invocation.printer))


@cli.command()
@click.argument("file", type=click.Path(path_type=Path), metavar="FILE")
@click.option("--force", is_flag=True, help="Overwrite FILE if it exists.")
@click.option(
    "--keep",
    type=click.IntRange(min=1),
    metavar="N",
    help="FILE is a directory: add a verified backup, and keep the latest N.",
)
@click.option("--every", type=DURATION, help="With --keep: go on, at this interval, such as 1d.")
@json_too
@click.pass_obj
def backup(
    invocation: Invocation, file: Path, force: bool, keep: int | None, every: float | None
) -> None:
    """Write all data of the running cluster into FILE.

    The copy of a partition shows one moment, and has all writes that were acknowledged before the
    backup began. The moments of different partitions differ, but FILE never holds half a
    transaction. Transactions across partitions pause for at most a second at a time.

    FILE has checksums of everything. It appears only when it is complete and on the disk. Nodes may
    be down while every partition is available (see `kvcli status`). A cluster in memory (--memory)
    has no backups. `kvcli restore` makes a new cluster from FILE, and `kvcli check` verifies it.

    With - as FILE, the backup goes to standard output, and the summary to standard error.

    With --keep, files are named by their time in UTC and their cluster. Each is read back before
    it gets its name. Only then are older ones of that cluster removed; those of others stay. With
    --every, the next one is due by the start of the latest, so choose more than one takes. A
    failed one is tried again within a minute.

    Exits with 3, and writes no file, if a partition cannot be read. Exits with 74 if FILE cannot be
    written.
    """
    from kvtwist.cli.files.backup import run_backup, run_series

    if every is not None and (keep is None or every < 1):
        raise click.UsageError("--every needs --keep, and is at least a second")
    if keep is not None:
        if force or str(file) == "-":
            raise click.UsageError("--keep needs a directory, and overwrites nothing")
        run_series(invocation.client, invocation.printer, file, keep, every)
    if str(file) == "-" and sys.stdout.isatty():
        raise click.UsageError("standard output is a terminal: redirect it, or name a file")
    run_backup(invocation.client, invocation.printer, file, force)


@cli.command()
@click.argument("file", type=click.Path(path_type=Path), metavar="FILE")
@click.option("--id", "name", required=True, metavar="NAME", help="The node's --id.")
@click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    metavar="DIR",
    help="The new data directory; must be empty or missing.  [default: NAME.kvtwist]",
)
@_digest
@click.option(
    "--versions-above",
    type=click.IntRange(min=0),
    default=0,
    metavar="N",
    help="Begin new versions above N, if that is more than the clock in microseconds. "
    "At most 2**52, and the same for all members.",
)
@click.option(
    "--keep-ttls",
    is_flag=True,
    help="Do not subtract the backup's age from TTLs, so that keys that have expired since come "
    "back. Pass it for all members or for none.",
)
@click.option(
    "--partitions",
    type=int,
    metavar="N",
    help="Of the new cluster: a power of two up to 4096, the same for all members.  "
    "[default: as in FILE]",
)
@json_too
@click.pass_obj
def restore(
    invocation: Invocation,
    file: Path,
    name: str,
    data_dir: Path | None,
    digest: str | None,
    versions_above: int,
    keep_ttls: bool,
    partitions: int | None,
) -> None:
    """Make a new node's data directory from the backup FILE.

    Do this once for each initial member of a new cluster, with the same FILE. Then start them all
    with the --partitions that this command prints. The new cluster has all keys with their values
    and versions, and its own cluster id. If the members were restored from different files, or some
    are empty, they refuse to bootstrap, and say why. Clients of the old cluster notice that this is
    another one. New versions and fencing tokens begin at the nodes' time in microseconds, above all
    that the old cluster has issued, and the backup's age is subtracted from all TTLs. So stop the
    old cluster first, and check the clocks.

    \b
    kvcli restore monday.backup --id=node-1
    twistd -n kvnode --id=node-1 --addr=:8001 --peers=:8001,:8002,:8003

    Each directory has all data until the cluster is bootstrapped; then each node keeps its part.
    DIR stays empty unless the whole FILE is sound. Its checksums find damage. Only --digest finds a
    file that somebody changed on purpose. With - as FILE, the backup comes from standard input.

    Exits with 1 if FILE is damaged or has another digest. Exits with 2 if FILE is not a readable
    backup, or DIR is not empty. Exits with 74 if DIR cannot be written.
    """
    from kvtwist.cli.files.restore import run_restore

    _need_rocksdict()
    directory = data_dir or Path(f"{name}.kvtwist")
    end_imports()
    options = versions_above, partitions, keep_ttls
    sys.exit(run_restore(file, directory, name, digest, invocation.printer, *options))


@cli.command()
@click.argument("file", type=click.Path(path_type=Path), metavar="FILE")
@click.argument(
    "directories", type=click.Path(path_type=Path), metavar="DIR...", nargs=-1, required=True
)
@click.option("--force", is_flag=True, help="Overwrite FILE if it exists.")
@click.option(
    "--without-missing",
    is_flag=True,
    help="Leave partitions empty if none of the directories has their data.",
)
@json_too
@click.pass_obj
def salvage(
    invocation: Invocation,
    file: Path,
    directories: tuple[Path, ...],
    force: bool,
    without_missing: bool,
) -> None:
    """Make a backup from the surviving data directories.

    Use this only if most disks of a partition are lost for good. Stop all nodes first. DIR... are
    the data directories that are left of all nodes. Nothing in them is changed.

    For each partition, the replica with the newest log is used. The output names its directory, and
    says whether the last writes may be missing. If a replica is damaged, the next best one is used.
    Transactions are whole if every partition is complete. Otherwise the output lists the keys that
    are in doubt. `kvcli restore` makes a new cluster from FILE.

    FILE is dated by the last write to the directories, since which its TTLs have run. So copy
    them with their modification times, as cp -a does.

    Exits with 2 if a directory cannot be used, or if FILE exists. Exits with 3, and writes no file,
    if the data of a partition is missing. Exits with 74 if FILE cannot be written.
    """
    from kvtwist.cli.files.salvage import run_salvage

    if str(file) == "-":
        raise click.UsageError("salvage cannot write to standard output: use the name of a file")
    _need_rocksdict()
    end_imports()
    sys.exit(run_salvage(file, directories, force, without_missing, invocation.printer))


@cli.command()
@click.argument(
    "directories", type=click.Path(path_type=Path), metavar="DIR...", nargs=-1, required=True
)
@click.option(
    "--lost",
    multiple=True,
    metavar="NAME",
    help="A node whose directory is gone or damaged.",
)
@json_too
@click.pass_obj
def migrate(invocation: Invocation, directories: tuple[Path, ...], lost: tuple[str, ...]) -> None:
    """Convert the data directories of release 0.0.

    Stop all nodes first; kill -9 will do. DIR... are the data directories of all nodes. If they are
    on several machines, copy them to one, and back afterwards. Then start the nodes with the same
    commands as before. The cluster has every acknowledged key, value and version, and a new id.

    The original files stay in DIR/format-2. If the command is interrupted, repeat it.

    Exits with 1 if a directory is damaged. Exits with 2 if one is missing, or does not belong to
    the others. Exits with 3 if a node is running. Exits with 74 if there is no room.
    """
    from kvtwist.cli.files.migrate import run_migrate

    _need_rocksdict()
    end_imports()
    sys.exit(run_migrate(directories, lost, invocation.printer))


def _need_rocksdict() -> None:
    from kvtwist.errors import ConfigurationError
    from kvtwist.storage.installed import check_rocksdict

    try:
        check_rocksdict()
    except ConfigurationError as error:
        raise click.ClickException(str(error)) from None
