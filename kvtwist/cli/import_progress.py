"""How far an import has come, for the report of whatever ends it: an error or a signal."""

from __future__ import annotations

from dataclasses import dataclass

from kvtwist.cli.show import counted
from kvtwist.errors import ConfigurationError, KvtwistError, OutcomeUnknown, Refused


@dataclass
class Extent:
    """The import keeps it up to date.

    :ivar written: the number of acknowledged keys.
    :ivar skipped: the number of keys that existed; ``None`` if the import overwrites those.
    :ivar complete_to: the line up to which everything is written.
    :ivar sent: the lines after that which were sent, such as ``lines 2 to 5``.
    """

    written: int = 0
    complete_to: str = ""
    sent: str = ""
    skipped: int | None = None

    def counts(self) -> dict[str, int]:
        """For ``--json``."""
        skipped = {} if self.skipped is None else {"skipped": self.skipped}
        return {"written": self.written, **skipped}

    def counts_text(self) -> str:
        skipped = "" if self.skipped is None else f", {self.skipped:,} skipped as existing"
        return f"{counted(self.written, 'key')} written{skipped}"

    def added_to(self, error: KvtwistError) -> KvtwistError:
        """Add what was written. After a write, "not done" would be untrue of the import."""
        is_unknown = isinstance(error, OutcomeUnknown)
        if not (self.written or is_unknown):
            return reworded(error, f"{error}; nothing was written")
        message = f"{error}; {self.counts_text()}"
        if self.complete_to:
            message += f", with everything up to line {self.complete_to}"
        if self.sent:
            message += f"; any of {self.sent} may be written, and no later line is"
        if isinstance(error, ConfigurationError | Refused):
            return reworded(error, message)
        message += ": repeat the import"
        return reworded(error, message) if is_unknown else OutcomeUnknown(message)


def reworded(error: KvtwistError, message: str) -> KvtwistError:
    """The class and the details stay, for the exit code and ``--json``."""
    error.args = (message.replace(f" [{error._call}]", "") if error._call else message,)
    return error
