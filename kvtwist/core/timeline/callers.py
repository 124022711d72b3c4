"""Sentences about what callers did: refused certificates, changes, deletes and backups."""

from __future__ import annotations

from kvtwist.core.text import quoted
from kvtwist.core.timeline.episodes import Episode
from kvtwist.core.timeline.problems import REASON_CHARACTERS_MAX


class SecurityEpisode(Episode):
    """A caller was refused, or has asked for something that needs special rights.

    :param subject: the node; and ``what``, ``who`` and ``detail`` of the event.
    """

    kind = "security"

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *(each[:REASON_CHARACTERS_MAX] for each in subject))
        self.level = "info" if subject[1] == "asked" else "warn"
        self.count = 0

    def text(self) -> str:
        node, what, who, detail = self.subject
        end = f": {detail.rstrip('.')}." if detail else "."
        if what == "asked":
            return f"{node} has a request from {who}{end}"
        many = "s" * (self.count != 1)
        if what == "refused":
            return f"{node} has refused {self.count:,} connection{many} from {who}{end}"
        return f"{node} has forbidden {self.count:,} request{many} from {who}{end}"


def prefix_delete_text(who: str, address: str, prefix: str, stage: str, keys: int) -> str:
    """The sentence for the fields of a ``prefix_delete`` event."""
    caller, what = f"{who} at {address}", f"the prefix {quoted(prefix)}"
    if stage == "ended":
        return f"{caller} has deleted {keys:,} key{'s' * (keys != 1)} with {what}."
    more = " Its further prefix deletes are not recorded for up to a minute." * (stage == "more")
    return f"{caller} began to delete {what}.{more}"


class PrefixDeleteEpisode(Episode):
    """A caller deletes the keys with a prefix. A quick delete is one item, a slow one two.

    :param subject: the node; and ``who``, ``address`` and ``prefix`` of the event.
    """

    kind = "prefix delete"
    is_routine = True

    def __init__(self, at_seconds: float, *subject: str) -> None:
        super().__init__(at_seconds, *subject)
        self.stage = ""
        self.keys = 0

    def text(self) -> str:
        _, who, address, prefix = self.subject
        return prefix_delete_text(who, address, prefix, self.stage, self.keys)

    def facts(self) -> tuple[tuple[str, object], ...]:
        names = zip(("node", "who", "address", "prefix"), self.subject, strict=True)
        return (*names, ("keys", self.keys if self.stage == "ended" else None))


class BackupEpisode(Episode):
    """A backup is complete. Each node reports it.

    :param subject: its number of keys.
    """

    kind = "backup"
    level = "good"

    def text(self) -> str:
        (keys,) = self.subject
        return f"A backup of {keys} key{'s' * (keys != '1')} is complete."
