"""The backend for ``django.tasks``. ``make test-django`` runs `contract` on Django 6."""
