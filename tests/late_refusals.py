"""What a client raises if a write is refused after an attempt that got no answer."""

from kvtwist.errors import OutcomeUnknown


def after_no_answer(refusal):
    error = OutcomeUnknown(f"an earlier attempt got no answer. The last one failed: {refusal}")
    error.__cause__ = refusal
    return error
