"""A cache backend, a session engine and a task backend for Django::

INSTALLED_APPS += ["kvtwist.django"]
CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
SESSION_ENGINE = "kvtwist.django.sessions"
TASKS = {"default": {"BACKEND": "kvtwist.django.tasks.KvtwistBackend"}}
"""
