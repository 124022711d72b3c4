"""Sentences about what callers did: refused certificates, changes of the cluster, backups."""

from __future__ import annotations

from kvtwist.core.story.episodes import Episode
from kvtwist.core.story.troubles import REASON_CHARACTERS_MAX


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


class BackupEpisode(Episode):
    """A backup is complete. Each node reports it.

    :param subject: its number of keys.
    """

    kind = "backup"
    level = "good"

    def text(self) -> str:
        (keys,) = self.subject
        return f"A backup of {keys} key{'s' * (keys != '1')} is complete."
