"""Counts what ``kvcli delete --prefix`` would delete, for its question and for ``--dry-run``."""

from __future__ import annotations

import sys
from collections import Counter
from typing import Final

from kvtwist.cli.data.key_kinds import by_kind, helper_kind
from kvtwist.cli.exit_codes import EXIT_NOT_FOUND, EXIT_OK
from kvtwist.cli.progress import ProgressLine
from kvtwist.cli.show import Printer, counted, field_of, json_of
from kvtwist.client import Client
from kvtwist.client.delete_record import refuse_queues
from kvtwist.core.text import excerpt
from kvtwist.errors import Refused

QUEUE_ADVICE: Final = "add --no-helper-keys to spare the queue, or --helper-keys to delete it"
SAMPLE_KEYS: Final = 10
_PROGRESS_KEYS: Final = 1000


async def _count(
    client: Client, prefix: bytes, helper_keys: bool | None
) -> tuple[int, list[bytes], Counter[str]]:
    """Return the number of keys, the first of them, and the numbers of helper keys by kind."""
    sample: list[bytes] = []
    helpers: Counter[str] = Counter()
    count, progress = 0, ProgressLine(sys.stderr)
    try:
        async for item in client.scan(prefix, keys_only=True, helper_keys=helper_keys is not False):
            count += 1
            if count <= SAMPLE_KEYS:
                sample.append(item.key)
            if kind := helper_kind(item.key):
                helpers[kind] += 1
            if not count % _PROGRESS_KEYS:
                progress.show(f"{counted(count, 'key')} found")
    finally:
        progress.clear()
    return count, sample, helpers


async def amount(client: Client, prefix: bytes, helper_keys: bool | None) -> str:
    count, _, helpers = await _count(client, prefix, helper_keys)
    among = f" ({by_kind(helpers)})" if helpers else ""
    return f"{counted(count, 'key')}{among} with the prefix {excerpt(prefix)}"


async def preview(client: Client, printer: Printer, prefix: bytes, helper_keys: bool | None) -> int:
    """Print what `Client.delete_prefix` would delete now, and return that command's exit code."""
    count, sample, helpers = await _count(client, prefix, helper_keys)
    if printer.as_json:
        keys = [json_of("key", key) for key in sample]
        printer.object(
            {"deleted": 0, "would_delete": count, "helper_keys": helpers.total(), "sample": keys}
        )
    else:
        printer.line(f"{counted(count, 'key')} would be deleted")
        for key in sample:
            printer.line(f"  {field_of(key)}")
        if count > len(sample):
            printer.line(f"  and {count - len(sample):,} more")
        if helpers:
            printer.line(f"Among them are {by_kind(helpers)}: --no-helper-keys spares those")
    if helper_keys is None and helpers["queues"]:
        try:
            await refuse_queues(client._kv, prefix, QUEUE_ADVICE)
        except Refused:
            printer.error(f"the prefix covers a queue, so the deletion is refused: {QUEUE_ADVICE}")
    if not count:
        printer.warn_of_pattern(prefix)
    return EXIT_OK if count else EXIT_NOT_FOUND
