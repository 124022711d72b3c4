"""An invoice service with live settings, a rate limit, jobs with results, and a periodic report.

pip install 'PATH/TO/kvtwist[typed]' fastapi uvicorn pytest httpx2
pytest                      # starts its own nodes
export KVTWIST_PEERS=:8001,:8002,:8003
uvicorn service:app
kvcli queue work service:HANDLERS --schedules service:SCHEDULES --job-timeout 1m
curl -X POST 'localhost:8000/invoices/7?customer=alice&net=10'
curl 'localhost:8000/jobs/7?wait=5'
kvcli put shop/config/web '{"per_minute": 100}'
"""

import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from decimal import Decimal
from typing import Annotated

from fastapi import FastAPI, HTTPException, Path, Query, Request, Response
from pydantic import BaseModel, NonNegativeInt

from kvtwist.aio import Client, Condition, Job, TypedJob
from kvtwist.errors import ConditionsFailed, JobExists, JobFailed, OutcomeUnknown, Unavailable

VAT = Decimal("0.2")
Amount = Annotated[Decimal, Query(gt=-1_000_000, lt=1_000_000)]
Customer = Annotated[str, Query(max_length=100)]  # keys and job ids have size limits
Number = Annotated[int, Path(ge=0, lt=10**18)]


class Settings(BaseModel, extra="forbid"):  # a misspelt or missing field makes the value invalid
    per_minute: int


FALLBACK = Settings(per_minute=5)


@dataclass
class Invoice:
    customer: str
    net: Decimal
    at: datetime


@dataclass
class Total:
    gross: Decimal


kv = Client().with_prefix("shop/")
config = kv.typed("config/", Settings)
invoices = kv.typed("invoice/", Invoice)
prices = kv.queue("prices", attempts_max=2, backoff=0.2).typed(Invoice, Total)
reports = kv.queue("reports")


@asynccontextmanager
async def lifespan(app: FastAPI) -> AsyncIterator[None]:
    with await config.mirror() as app.state.config:
        yield


app = FastAPI(lifespan=lifespan)


@app.exception_handler(Unavailable)
@app.exception_handler(OutcomeUnknown)
async def outage(request: Request, error: Exception) -> Response:
    return Response("please try again", 503)


@app.post("/invoices/{number}", status_code=202)
async def create(number: Number, customer: Customer, net: Amount) -> str:
    """Store an invoice together with its job. A browser may repeat this after a 503."""
    settings: Settings = app.state.config.copy().get("web", FALLBACK)  # only valid values
    counted = await kv.increment(f"rate/{customer}", ttl_seconds=60)
    if counted.number > settings.per_minute:
        window = await kv.get(f"rate/{customer}")
        if window and window.ttl_seconds is None:  # someone has written the key without a TTL
            await kv.touch(f"rate/{customer}", 60)
        seconds = (window.ttl_seconds if window else None) or 1
        raise HTTPException(429, headers={"Retry-After": str(math.ceil(seconds))})
    id, invoice = str(number), Invoice(customer, net, datetime.now(UTC))
    store, is_new = invoices.put_operation(id, invoice), Condition(invoices.key(id), 0)
    try:
        return await prices.put(invoice, store, id=id, when=[is_new], exist_ok=False)
    except ConditionsFailed, JobExists:
        raise HTTPException(409, "this invoice exists") from None


@app.get("/jobs/{number}")
async def status(number: Number, wait: NonNegativeInt = 0) -> tuple[str, Total | str | None]:
    try:
        total = await prices.wait(str(number), timeout_seconds=min(wait, 60))
    except TimeoutError:
        return "pending", None
    except JobFailed as error:
        return "dead", str(error)
    return "done" if total else "unknown", total


async def price(job: TypedJob[Invoice, Total]) -> None:
    if job.value.net < 0:
        raise ValueError("the amount is negative")
    await job.done(result=Total(job.value.net * (1 + VAT)))


async def report(job: Job) -> None:
    await kv.put("report", str(sum([item.value.net async for item in invoices.scan()])))


HANDLERS = {prices: price, reports: report}
SCHEDULES = [(reports, "total", 2, "")]  # every two seconds; nightly is "0 3 * * * Europe/Berlin"
