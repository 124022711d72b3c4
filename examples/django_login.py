"""A login with Django that allows five attempts a minute: ``python examples/django_login.py``.

The number of attempts is in kvtwist, so it counts for all servers together. The key expires by
itself a minute after the first attempt.
"""

import os

import django
from django.conf import settings
from django.core.management import call_command
from django.http import HttpResponse
from django.urls import path
from django.views.decorators.csrf import csrf_exempt

from kvtwist.blocking import Client
from kvtwist.errors import OutcomeUnknown, Unavailable

ATTEMPTS_MAX = 5
PASSWORDS = {"alice": "wonderland"}  # a real program uses django.contrib.auth

# One client for the whole program. It is safe with threads, and with `gunicorn --preload`.
kv = Client(os.environ.get("KVTWIST_PEERS", ":8001,:8002,:8003"))


@csrf_exempt
def login(request):
    """Check a password: ``curl -d name=alice -d password=wonderland localhost:8000/login``."""
    try:
        return check(request.POST.get("name", ""), request.POST.get("password", ""))
    except Unavailable, OutcomeUnknown:
        return HttpResponse("please try again\n", status=503)


def check(name, password):
    key = f"attempts:{name[:150]}"  # a key has a size limit, and a form's field has none
    if kv.increment(key, 1, ttl_seconds=60).number > ATTEMPTS_MAX:
        if (record := kv.get(key)) and record.ttl_seconds is None:
            kv.touch(key, 60)  # someone has written the key without a TTL
        return HttpResponse("too many attempts: wait a minute\n", status=429)
    if PASSWORDS.get(name) != password:
        return HttpResponse("wrong name or password\n", status=403)
    kv.delete(key)
    return HttpResponse(f"hello {name}\n")


urlpatterns = [path("login", login)]

if not settings.configured:
    settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["*"], SECRET_KEY="only an example")
    django.setup()

if __name__ == "__main__":
    call_command("runserver", "--noreload")
