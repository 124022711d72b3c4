"""A module that leaves a mutable object in a context variable, when a worker first imports it."""

from contextvars import ContextVar

from tests.django_tasks.framework import task

cart = ContextVar("cart")
cart.set([])


@task
def add(item):
    cart.get().append(item)
    return cart.get()
