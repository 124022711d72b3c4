"""The requests with which the pages of ``kvcli`` read and change data.

Any program on this machine can reach their port, and so can a website on another port of localhost.
So a page's address ends with a secret, which each request carries in a header.
"""

from __future__ import annotations

import codecs
import json
import re
import secrets
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.web import http
from twisted.web.resource import Resource

from kvtwist.errors import KvtwistError, OutcomeUnknown, Unavailable
from kvtwist.web.server import Reply, WebRequest, as_json, reply_later

SHOWN_BYTES_MAX: Final = 1024
"""The dashboard gets at most so many bytes of each value."""


def new_secret() -> str:
    return secrets.token_urlsafe(16)


class PostResource(Resource):
    """Takes the secret, and a JSON object whose *fields* are the arguments of *answer*."""

    isLeaf = True

    def __init__(
        self, secret: str, fields: Sequence[str], answer: Callable[..., Awaitable[Reply]]
    ) -> None:
        super().__init__()
        self._secret = secret.encode()
        self._fields = fields
        self._answer = answer

    def render_POST(self, request: WebRequest) -> int:
        """Do it. Otherwise answer with the reason."""
        return reply_later(request, Deferred.fromCoroutine(self._reply(request)))

    async def _reply(self, request: WebRequest) -> Reply:
        given = request.requestHeaders.getRawHeaders(b"X-Kvtwist-Secret") or [b""]
        if not secrets.compare_digest(given[0], self._secret):
            return refusal(http.FORBIDDEN, "open the address that kvcli has printed")
        try:
            asked = json.loads(request.content.read())
            arguments = [str(asked[name]) for name in self._fields]
        except ValueError, KeyError, TypeError, RecursionError:
            fields = ", ".join(f'"{name}": ...' for name in self._fields)
            return refusal(http.BAD_REQUEST, f"send {{{fields}}}")
        return await self._answer(*arguments)


def refusal(status: int, why: str) -> Reply:
    return Reply(f"{why}\n".encode(errors="backslashreplace"), status=status)


def json_answer(
    work: Callable[..., Awaitable[dict[str, Any]]], outage: str = "", advice: str = ""
) -> Callable[..., Awaitable[Reply]]:
    """Return a function that answers with the result of *work*, or with its error as text.

    :param outage: precedes the error if the cluster is unavailable.
    :param advice: replaces the error for arguments that *work* refuses.
    """

    async def answer(*arguments: str) -> Reply:
        try:
            return as_json(await work(*arguments))
        except (Unavailable, OutcomeUnknown) as error:
            return refusal(http.SERVICE_UNAVAILABLE, f"{outage}{error}")
        except KvtwistError as error:
            return refusal(http.BAD_REQUEST, str(error))
        except ValueError as error:
            return refusal(http.BAD_REQUEST, advice or str(error))

    return answer


def shown(data: bytes, bytes_max: int = SHOWN_BYTES_MAX) -> dict[str, Any]:
    """The start of *data*: as it is if that is text, otherwise with Python's escapes."""
    start, is_cut = data[:bytes_max], len(data) > bytes_max
    try:
        # A cut in the middle of a character does not make a text binary.
        text = codecs.getincrementaldecoder("utf-8")().decode(start, final=not is_cut)
        is_binary = re.search(r"[\x00-\x08\x0b\x0c\x0e-\x1f\x7f]", text) is not None
    except UnicodeDecodeError:
        is_binary = True
    if is_binary:
        text = repr(start)[2:-1]
    return {"text": text, "bytes": len(data), "is_binary": is_binary, "is_cut": is_cut}
