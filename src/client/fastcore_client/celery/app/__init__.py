"""The application and its tasks."""

from fastcore_client.celery.app.base import Celery, shared_task

__all__ = ["Celery", "shared_task"]
