"""A task whose first import kills its worker."""

import os
import signal

from kvtwist.django.clients import shared_client
from tests.django_tasks.framework import task

if shared_client().add("imported", ""):
    os.kill(os.getpid(), signal.SIGKILL)


@task(takes_context=True)
def attempt(context):
    return context.attempt
