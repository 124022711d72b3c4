"""A Django project with the task of mail.py."""

from django.conf import settings
from django.core.management import execute_from_command_line

settings.configure(
    INSTALLED_APPS=["kvtwist.django"],
    TASKS={"default": {"BACKEND": "kvtwist.django.tasks.KvtwistBackend"}},
    TIME_ZONE=None,  # the machine has no zone files
    USE_TZ=False,
)
if __name__ == "__main__":
    execute_from_command_line()
