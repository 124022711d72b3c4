"""A cache backend and a session engine for Django::

CACHES = {"default": {"BACKEND": "kvtwist.django.cache.KvtwistCache"}}
SESSION_ENGINE = "kvtwist.django.sessions"
KVTWIST = {"peers": ":8001,:8002,:8003"}
"""
