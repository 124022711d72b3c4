"""Login sessions with FastAPI: ``uvicorn --app-dir examples fastapi_sessions:app``.

A session ends half an hour after the last request. All servers see the same sessions, and they
survive the loss of a server.
"""

import os
from contextlib import asynccontextmanager
from secrets import token_urlsafe
from typing import Annotated

from fastapi import Cookie, FastAPI, HTTPException, Request, Response

from kvtwist.aio import Client
from kvtwist.errors import OutcomeUnknown, Unavailable

PEERS = os.environ.get("KVTWIST_PEERS", ":8001,:8002,:8003")
SESSION_SECONDS = 1800
COOKIE_LENGTH_MAX = 100  # a browser can send a cookie that is too long for a key


@asynccontextmanager
async def lifespan(app):
    """Each server process has its own event loop, so it makes its own client."""
    async with Client(PEERS) as app.state.kv:
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(Unavailable)
@app.exception_handler(OutcomeUnknown)
async def outage(request, error):
    return Response("please try again", 503)


@app.post("/login")
async def login(name: str, request: Request, response: Response):
    """Begin a session. A real program asks for a password first."""
    session = token_urlsafe()
    await request.app.state.kv.put(f"session:{session}", name, ttl_seconds=SESSION_SECONDS)
    response.set_cookie("session", session, httponly=True, secure=request.url.scheme == "https")


@app.get("/")
async def hello(request: Request, session: Annotated[str, Cookie()] = ""):
    """Greet the user of the session."""
    kv, key = request.app.state.kv, f"session:{session}"
    record = await kv.get(key) if len(session) <= COOKIE_LENGTH_MAX else None
    if record is None:
        raise HTTPException(401, "log in first")
    await kv.touch(key, SESSION_SECONDS)
    return {"hello": record.value.decode()}
