"""Finds the client for a URL and its transport options. Equal settings share one client."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Callable, Mapping
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote, urlsplit

from celery.exceptions import ImproperlyConfigured

from kvtwist.blocking import Client, calls
from kvtwist.blocking.backend_client import BackendClient
from kvtwist.celery.process import warn_once
from kvtwist.client import Client as TwistedClient
from kvtwist.client.client import PEERS_VARIABLE
from kvtwist.errors import ConfigurationError

URL_OPTIONS: Final = ("peers", "cert", "cluster_id")
OPTIONS: Final = (*URL_OPTIONS, "insecure", "timeout_seconds", "on_call")

_clients: dict[str, Client] = {}


def client_for(url: str, transport_options: Mapping[str, Any]) -> Client:
    """Return the client, with the prefix of all of Celery's keys. This sends no request.

    :raises ImproperlyConfigured: when the URL or an option is invalid.
    """
    given = {name: transport_options[name] for name in OPTIONS if name in transport_options}
    try:
        options, prefix = _parsed(url)
        client = _django_client(given | options) or _shared_client(given | options)
        return client.with_prefix(f"{prefix}celery:")
    except (ConfigurationError, TypeError, ValueError) as error:
        raise ImproperlyConfigured(f"cannot use {shown(url)!r}: {error}") from None


def warn_of_ignored(transport_options: Mapping[str, Any], *known: str) -> None:
    """:param known: the options that somebody other than `client_for` uses."""
    if ignored := transport_options.keys() - {*OPTIONS, *known}:
        warn_once(f"kvtwist ignores these transport options: {', '.join(sorted(ignored))}")


def shown(url: str) -> str:
    """Without a password, which a URL for another broker may have left there."""
    return re.sub(r"//[^/?]*@", "//**@", url)


def _parsed(url: str) -> tuple[dict[str, str], str]:
    """Return the options of a URL, and its prefix."""
    parts = urlsplit(url, allow_fragments=False)
    options = dict(parse_qsl(parts.query, keep_blank_values=True))
    if parts.scheme != "kvtwist":
        raise ValueError("the URL must begin with kvtwist://")
    if unknown := options.keys() - URL_OPTIONS:
        raise ValueError(f"the URL has no option {min(unknown)!r}, only {', '.join(URL_OPTIONS)}")
    if "@" in parts.netloc:
        raise ValueError("kvtwist has no passwords: give the client a certificate")
    if "," in parts.netloc:  # Celery's own parser fails on that, as in `celery report`
        raise ValueError(f"name several nodes as in kvtwist://?peers={parts.netloc}")
    if parts.netloc and "peers" in options:
        raise ValueError("the URL has both a host and peers")
    prefix = unquote(parts.path).strip("/")
    if {"{", "}"} & {*prefix}:
        raise ValueError("the path must not have braces, which would give all keys one hash tag")
    peers = {"peers": parts.netloc} if parts.netloc else {}
    return options | peers, prefix and prefix.removesuffix(":") + ":"


def _django_client(options: Mapping[str, Any]) -> Client | None:
    """A Django site has its own settings for kvtwist, whose prefix keeps it apart from others."""
    settings = getattr(sys.modules.get("django.conf"), "settings", None)
    if settings is None or not (settings.configured or os.environ.get("DJANGO_SETTINGS_MODULE")):
        return None
    from kvtwist.django.clients import shared_client, site_prefix

    return shared_client(**options).with_prefix(site_prefix())


def _shared_client(options: Mapping[str, Any]) -> Client:
    options = {"peers": os.environ.get(PEERS_VARIABLE) or None, **options}
    name = repr(sorted({**options, "on_call": id(options.get("on_call"))}.items()))
    return _clients.get(name) or _clients.setdefault(name, BackendClient(**options))


def on_io_thread(kv: Client, function: Callable[[TwistedClient], Any]) -> Any:
    """Call *function* with the Twisted client behind *kv*. It may return an awaitable."""
    return calls.worker.call(lambda: function(kv._twisted()))


def cluster_id(kv: Client) -> str:
    """Empty until the client has reached a node."""
    return str(on_io_thread(kv, lambda client: client._kv.links.cluster_id))


def escaped(name: str) -> str:
    """A name as a part of a key. It can neither end a hash tag, nor begin one."""
    return name.translate({ord(each): quote(each) for each in "%{}"})
