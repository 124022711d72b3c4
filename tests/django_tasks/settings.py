"""For `contract` and its worker processes."""

BACKEND = "kvtwist.django.tasks.KvtwistBackend"
INSTALLED_APPS = ["kvtwist.django"]
KVTWIST = {"timeout_seconds": 30}
TICK = {"task": "tests.django_tasks.shop.tick", "schedule": 1, "args": ["tick:"]}
SLOTS = {f"s{n}": {"task": "tests.django_tasks.shop.slot", "schedule": 5} for n in range(30)}
TASKS = {
    "busy": {"BACKEND": BACKEND, "OPTIONS": {"schedules": SLOTS, "prefix": "b:"}},
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "a:b"]},
    "keeping": {"BACKEND": BACKEND, "OPTIONS": {"keep_event_loops": True}},
    "other": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"},
    "retrying": {"BACKEND": BACKEND, "OPTIONS": {"attempts_max": 3, "backoff": 0, "prefix": "r:"}},
    "ticking": {"BACKEND": BACKEND, "OPTIONS": {"schedules": {"a@b": TICK}, "prefix": "t:"}},
}
