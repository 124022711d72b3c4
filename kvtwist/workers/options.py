"""Parses the options that the worker commands share. Invalid text raises `ValueError`."""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from kvtwist.core.text import excerpt
from kvtwist.core.units import parse_duration
from kvtwist.recipes.queues.model.policy import checked_delay
from kvtwist.recipes.queues.working.worker import CONCURRENCY_MAX


def parse_concurrency(texts: Iterable[str], queues: Iterable[str]) -> dict[str, int]:
    """Return the slots of each queue. ``QUEUE=N`` overrides ``N``, and the default is 1."""
    slots, default = dict.fromkeys(queues, 0), 1
    for text in texts:
        queue, has_queue, number = text.rpartition("=")
        count = _count(number, CONCURRENCY_MAX, "--concurrency is N or QUEUE=N")
        if not has_queue:
            default = count
        elif queue in slots:
            slots[queue] = count
        else:
            raise ValueError(f"--concurrency names {excerpt(queue)}, which is not among the queues")
    return {queue: count or default for queue, count in slots.items()}


def parse_backoff(text: str) -> tuple[float, ...]:
    """Return the seconds of pauses such as ``5,1m,1h``."""
    try:
        return tuple(checked_delay(parse_duration(each), "a pause") for each in text.split(","))
    except ValueError as error:
        raise ValueError(f"--backoff is a list of pauses, such as 5s,1m,1h: {error}") from None


def parse_attempts(text: str) -> int | None:
    """Return ``attempts_max``, which is ``None`` for ``unlimited``."""
    return None if text == "unlimited" else _count(text, 10**9, "--attempts is N or unlimited")


def parse_policy(attempts: str | None, backoff: str | None, is_strict: bool) -> dict[str, object]:
    """Return the fields of a queue's `Policy` that these options override."""
    policy: dict[str, object] = {"strict_attempts": True} if is_strict else {}
    if attempts is not None:
        policy["attempts_max"] = parse_attempts(attempts) or inf
    if backoff is not None:
        policy["pauses_seconds"] = parse_backoff(backoff)
    return policy


def _count(text: str, most: int, usage: str) -> int:
    if not (text.isdecimal() and len(text) < 20 and 1 <= int(text) <= most):
        raise ValueError(f"{usage}, with N from 1 to {most:,}, not {excerpt(text)}")
    return int(text)
