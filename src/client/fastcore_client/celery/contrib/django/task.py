"""The task class for Django. Every task has its methods."""

from fastcore_client.celery.app.task import Task

DjangoTask = Task
