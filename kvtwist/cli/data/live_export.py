"""``kvcli export``: the keys of a running cluster as JSON lines."""

from __future__ import annotations

from typing import Final

from kvtwist.cli.data.command import version_fields
from kvtwist.cli.data.consul_flags import META_PREFIX, Sidecar, read_sidecar, sidecar_key
from kvtwist.cli.exit_codes import EXIT_OK
from kvtwist.cli.show import Printer, json_of
from kvtwist.client import Client, Item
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
    meta_prefix = meta_prefix or META_PREFIX
    has_proxy = await _has_proxy(client, printer, meta_prefix)
    page: list[Item] = []
    size_bytes = printed = 0

    async def print_page() -> None:
        nonlocal size_bytes, printed
        sidecars = await _sidecars(client, page, meta_prefix) if has_proxy else {}
        for item in page:
            fields = json_of("key", item.key) | json_of("value", item.value) | version_fields(item)
            sidecar = sidecars.get(item.key)
            flags = sidecar.fields() if sidecar and sidecar.version >= item.version else {}
            printer.object(fields | flags)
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


async def _has_proxy(client: Client, printer: Printer, meta_prefix: bytes) -> bool:
    """Return whether an HTTP proxy has stored anything. If not, no key has flags."""
    try:
        return bool([each async for each in client.scan(meta_prefix, limit=1, keys_only=True)])
    except Forbidden:
        printer.error(
            f"the certificate may not read {excerpt(meta_prefix)}, so the export has no flags of "
            "Consul clients"
        )
        return False


async def _sidecars(client: Client, page: list[Item], meta_prefix: bytes) -> dict[bytes, Sidecar]:
    """The newest sidecar of each key. A key with a hash tag has two possible places for one."""
    names = {sidecar_key(x.key, meta_prefix, tagged) for x in page for tagged in (False, True)}
    try:
        records = await client.get_many(names - {b""})
    except ManyFailed as error:
        raise next(iter(error.errors.values())) from None
    found = (
        read_sidecar(name, x.value, x.version, meta_prefix) for name, x in records.items() if x
    )
    return {each.key: each for each in sorted(filter(None, found))}
