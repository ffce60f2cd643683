"""Django integration. Add "fastcore.tasks.django" to INSTALLED_APPS. See docs/tasks/django.md."""

from fastcore.tasks.django.app import app
from fastcore.tasks.django.transactions import enqueue_mode

__all__ = ["app", "enqueue_mode"]
