"""A module with settings at its top, which only a worker's first job imports."""

import decimal

from django.tasks import task
from django.utils import translation

decimal.getcontext().rounding = decimal.ROUND_HALF_UP
translation.activate("de")


@task
def price():
    text = f"{decimal.Decimal('2.665'):.2f} {translation.get_language()}"
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    translation.activate("fr")
    return text
