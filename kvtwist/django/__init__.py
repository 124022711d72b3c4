"""A cache backend, a session engine and a task backend for Django::

CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
SESSION_ENGINE = "kvtwist.django.sessions"
TASKS = {"default": {"BACKEND": "kvtwist.django.tasks.KvtwistBackend"}}
KVTWIST = {"peers": ":8001,:8002,:8003"}
"""
