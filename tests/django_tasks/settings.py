"""For `contract` and its worker processes."""

import json
import os

import django

BACKEND = "kvtwist.django.tasks.KvtwistBackend"
INSTALLED_APPS = ["kvtwist.django", "tests.django_tasks"]
FRAMEWORK = "django.tasks"
if django.VERSION < (6,):
    INSTALLED_APPS.append(FRAMEWORK := "django_tasks")
SQLITE = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
DATABASES = json.loads(os.environ.get("SHOP_DATABASES", "{}")) or {"default": SQLITE}
KVTWIST = {"timeout_seconds": 30}
TICK = {"task": "tests.django_tasks.shop.tick", "schedule": 1, "args": ["tick:"]}
SLOTS = {f"s{n}": {"task": "tests.django_tasks.shop.slot", "schedule": 5} for n in range(30)}
TASKS = {
    "busy": {"BACKEND": BACKEND, "OPTIONS": {"schedules": SLOTS, "prefix": "b:"}},
    "committing": {"BACKEND": BACKEND, "OPTIONS": {"on_commit": True}},
    "hasty": {"BACKEND": BACKEND, "OPTIONS": {"on_commit": False}},
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "a:b"]},
    "keeping": {"BACKEND": BACKEND, "OPTIONS": {"keep_event_loops": True}},
    "other": {"BACKEND": f"{FRAMEWORK}.backends.dummy.DummyBackend"},
    "retrying": {"BACKEND": BACKEND, "OPTIONS": {"attempts_max": 3, "backoff": 0, "prefix": "r:"}},
    "strict": {"BACKEND": BACKEND, "OPTIONS": {"strict_attempts": True}},
    "ticking": {"BACKEND": BACKEND, "OPTIONS": {"schedules": {"a@b": TICK}, "prefix": "t:"}},
    "watched": {
        "BACKEND": BACKEND,
        "OPTIONS": {"attempts_max": 2, "backoff": 0, "prefix": "w:", "strict_attempts": True},
    },
}
