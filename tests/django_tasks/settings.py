"""For `contract` and its worker processes."""

BACKEND = "kvtwist.django.tasks.KvtwistBackend"
INSTALLED_APPS = ["kvtwist.django"]
KVTWIST = {"timeout_seconds": 30}
TICK = {"task": "tests.django_tasks.shop.tick", "schedule": 1, "args": ["tick:"]}
TASKS = {
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "a:b"]},
    "other": {"BACKEND": "django.tasks.backends.dummy.DummyBackend"},
    "retrying": {"BACKEND": BACKEND, "OPTIONS": {"attempts_max": 3, "backoff": 0, "prefix": "r:"}},
    "ticking": {"BACKEND": BACKEND, "OPTIONS": {"schedules": {"a@b": TICK}, "prefix": "t:"}},
}
