"""Django integration. Add "fastcore_client.django" to INSTALLED_APPS. See docs/tasks/django.md."""

from fastcore_client.django.app import app
from fastcore_client.django.transactions import enqueue_mode

__all__ = ["app", "enqueue_mode"]
