"""``kvcli export``: the keys of a running cluster as JSON lines."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from kvtwist.cli.data.command import version_fields
from kvtwist.cli.data.consul_flags import META_PREFIX, Sidecar, read_sidecar, sidecar_key
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.show import Printer, json_of
from kvtwist.client import Client, Get, Item, Record
from kvtwist.core.text import excerpt
from kvtwist.errors import Forbidden, KvtwistError, ManyFailed

PAGE_KEYS: Final = 1000
PAGE_BYTES: Final = 8 << 20
"""A page of keys waits for one read of its flags."""


async def export(
    client: Client,
    printer: Printer,
    prefix: bytes,
    snapshot: bool = False,
    no_helper_keys: bool = False,
    meta_prefix: bytes | None = None,
) -> int:
    """After a failure the last line is the error, so that an import refuses the part before it."""
    has_proxy = await _has_proxy(client, meta_prefix)
    meta_prefix = meta_prefix or META_PREFIX
    page: list[Item] = []
    size_bytes = printed = 0

    async def print_page() -> None:
        nonlocal size_bytes, printed
        sidecars = await _sidecars(client, page, meta_prefix) if has_proxy else {}
        changed = await _changed(client, page, sidecars)
        for item in page:
            record: Item | Record | None = item
            sidecar = sidecars.get(item.key)
            if sidecar and item.key in changed and snapshot:
                key = excerpt(item.key)
                printer.error(f"{key} has changed since the snapshot: its flags may be newer")
            elif sidecar and item.key in changed:
                record, sidecar = await _read_together(client, sidecar, meta_prefix)
            _print(printer, item.key, record, sidecar)
        size_bytes, printed = 0, printed + len(page)
        page.clear()

    try:
        async for item in client.scan(prefix, helper_keys=not no_helper_keys, snapshot=snapshot):
            page.append(item)
            size_bytes += len(item.value)
            if len(page) == PAGE_KEYS or size_bytes >= PAGE_BYTES:
                await print_page()
        await print_page()
    except KvtwistError as error:
        if printed and not printer.as_json:  # with --json, every command prints its error
            printer.object({"error": type(error).__name__, "message": str(error)})
        raise
    if not printed:
        printer.warn_of_pattern(prefix)
    return EXIT_OK


def _print(
    printer: Printer, key: bytes, record: Item | Record | None, sidecar: Sidecar | None
) -> None:
    if record is not None:
        fields = json_of("key", key) | json_of("value", record.value) | version_fields(record)
        flags = sidecar.fields() if sidecar and sidecar.version >= record.version else {}
        printer.object(fields | flags)


async def _has_proxy(client: Client, meta_prefix: bytes | None) -> bool:
    """Return whether an HTTP proxy has stored anything that the certificate may read.

    :raises Forbidden: only if the user has asked for flags, by giving *meta_prefix*.
    """
    try:
        found = client.scan(meta_prefix or META_PREFIX, limit=1, keys_only=True)
        return bool([each async for each in found])
    except Forbidden:
        if meta_prefix:
            raise
        return False


async def _get_many(client: Client, keys: Iterable[bytes]) -> dict[bytes, Record | None]:
    try:
        return await client.get_many(keys)
    except ManyFailed as error:
        raise next(iter(error.errors.values())) from None


async def _changed(client: Client, page: list[Item], sidecars: dict[bytes, Sidecar]) -> set[bytes]:
    """The keys with flags that were written or deleted since the scan. A sidecar's version does
    not tell, because it may be higher than that of its key anyway."""
    seen = {x.key: x.version for x in page if x.key in sidecars and sidecars[x.key].fields()}
    present = await _get_many(client, seen) if seen else {}
    return {key for key, now in present.items() if now is None or now.version != seen[key]}


async def _read_together(
    client: Client, sidecar: Sidecar, meta_prefix: bytes
) -> tuple[Record | None, Sidecar | None]:
    """Read the key of *sidecar* and the sidecar again, atomically."""
    name = sidecar_key(sidecar.key, meta_prefix, sidecar.is_tagged)
    record, new = await client.batch(Get(sidecar.key), Get(name))
    return record, read_sidecar(name, new.value, new.version, meta_prefix) if new else None


async def _sidecars(client: Client, page: list[Item], meta_prefix: bytes) -> dict[bytes, Sidecar]:
    """The newest sidecar of each key. A key with a hash tag has two possible places for one."""
    names = {sidecar_key(x.key, meta_prefix, tagged) for x in page for tagged in (False, True)}
    records = await _get_many(client, names - {b""})
    found = (
        read_sidecar(name, x.value, x.version, meta_prefix) for name, x in records.items() if x
    )
    return {each.key: each for each in sorted(filter(None, found))}
