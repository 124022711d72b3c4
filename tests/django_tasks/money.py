"""A module with settings at its top, which only a worker's first job imports."""

import decimal

from django.utils import translation

from tests.django_tasks.framework import task

decimal.getcontext().rounding = decimal.ROUND_HALF_UP
translation.activate("de")


@task
def price():
    text = f"{decimal.Decimal('2.665'):.2f} {translation.get_language()}"
    decimal.getcontext().rounding = decimal.ROUND_DOWN
    translation.activate("fr")
    return text
