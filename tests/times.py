"""Formats the table of times that ends a campaign and a run of the virtual machines."""

import os

HEADING = f"{'PART':20}    TIME     CPU"


def row(name: str, has_passed: bool, began: os.times_result) -> str:
    """Format the time since *began*, and the CPU time of the children that have ended since."""
    *_, user, system, elapsed = (now - then for now, then in zip(os.times(), began, strict=True))
    cells = ("{:5}:{:02}".format(*divmod(round(each), 60)) for each in (elapsed, user + system))
    return f"{name:14}{'passed' if has_passed else 'FAILED'}{''.join(cells)}"
