"""Responses as bytes, and the server's own refusals."""

from __future__ import annotations

from email.utils import formatdate
from functools import lru_cache
from http import HTTPStatus

from kvtwist.proxies.http.messages import TEXT, Response
from kvtwist.web.server import POLICY

CONTINUE = b"HTTP/1.1 100 Continue\r\n\r\n"
CLOSE = b"Connection: close\r\n"
KEEP_ALIVE = b"Connection: keep-alive\r\n"


class Refused(Exception):
    """A request does not reach the API, and its connection is closed."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.response = Response(status, f"{text}\n".encode(), TEXT)

    def __bytes__(self) -> bytes:
        """Without a date, so it can be kept."""
        return head_of(self.response, b"", CLOSE) + self.response.body


def date_header(wall_seconds: float) -> bytes:
    return b"Date: %b\r\n" % formatdate(wall_seconds, usegmt=True).encode()


def head_of(response: Response, date: bytes, connection: bytes) -> bytes:
    """:param date: a `date_header`, or empty.
    :param connection: `CLOSE`, `KEEP_ALIVE` or empty.
    """
    return b"%b%bContent-Length: %d\r\n%b%b\r\n" % (
        _beginning(response.status, response.content_type),
        date,
        len(response.body),
        b"".join([b"%b: %b\r\n" % each for each in response.headers]),
        connection,
    )


@lru_cache
def _beginning(status: int, content_type: bytes) -> bytes:
    return (
        b"HTTP/1.1 %d %b\r\n"
        b"Content-Type: %b\r\n"
        b"Cache-Control: no-store\r\n"
        b"Content-Security-Policy: %b\r\n"
        b"Cross-Origin-Resource-Policy: same-origin\r\n"
        b"X-Content-Type-Options: nosniff\r\n"
    ) % (status, HTTPStatus(status).phrase.encode(), content_type, POLICY.encode())
