"""The stored form of a message: JSON with the fields of kombu's virtual transports.

The name of the task comes first, so that a value that is cut for display still shows it. A body
that is text stays text, and any other is in base64.
"""

from __future__ import annotations

from base64 import b64encode
from contextlib import suppress
from datetime import datetime
from typing import Any

from celery.utils.time import maybe_iso8601, maybe_make_aware
from kombu.transport import virtual
from kombu.utils import json


class Message(virtual.Message):
    """:ivar fault: why the body cannot be decoded. Celery acknowledges such a message."""

    fault: BaseException | None = None

    def decode(self) -> Any:
        try:
            return super().decode()
        except Exception as error:
            self.fault = error
            raise


def encode(message: dict[str, Any], exchange: str, routing_key: str) -> str:
    body, route = message["body"], {"exchange": exchange, "routing_key": routing_key}
    properties = {**message["properties"], "delivery_info": route}
    if not isinstance(body, str):
        body, properties["body_encoding"] = b64encode(body).decode(), "base64"
    task = message["headers"].get("task")
    fields = {**({"task": task} if task else {}), **message, "properties": properties, "body": body}
    return str(json.dumps(fields, separators=(",", ":")))


def decode(value: bytes, channel: Any, tag: int, is_redelivered: bool = False) -> Message:
    """:raises ValueError: when *value* is no envelope."""
    try:
        fields = json.loads(value)
        fields["properties"]["delivery_tag"] = tag
        fields["properties"]["delivery_info"]["redelivered"] = is_redelivered
        message = Message(fields, channel=channel)
    except Exception as error:  # kombu checks nothing
        raise ValueError(f"it is no message of Celery: {error!r}") from None
    message.fault = message.errors[0][1] if message.errors else None
    return message


def due_at(message: dict[str, Any]) -> datetime | None:
    """The task's ETA, as a worker reads it. The worker refuses an invalid one."""
    with suppress(AttributeError, TypeError, ValueError):
        if eta := message["headers"].get("eta"):
            aware: datetime = maybe_make_aware(maybe_iso8601(eta))
            return aware
    return None
