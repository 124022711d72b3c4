"""A Django task that takes longer than a worker's grace period."""

import time

from django.tasks import task


@task
def send():
    print("mail begun", flush=True)
    time.sleep(20)
    print("mail sent", flush=True)
