"""Detects a Django project while an App is loaded, without importing Django into other programs."""

import json
import os
import sys

from fastcore_client.received_job import ReceivedJob

PATH_VARIABLE = "FASTCORE_DJANGO_SYS_PATH"
"""Passes the `sys.path` of manage.py to the worker's processes, as a JSON array."""
TASK_MEMBER = "django_task"
"""The key in a job's metadata that marks a job of Django's Tasks API."""


def is_django_project() -> bool:
    """Return whether this process has Django settings."""
    if os.environ.get("DJANGO_SETTINGS_MODULE"):
        return True
    conf = sys.modules.get("django.conf")
    return conf is not None and bool(conf.settings.configured)


def set_up_django() -> None:
    """In a Django project, set up Django unless that has been done."""
    if not is_django_project():
        return
    # A worker that manage.py has started must find the same modules.
    if path := os.environ.pop(PATH_VARIABLE, None):
        sys.path[:] = json.loads(path)
    import django
    from django.apps import apps

    if not apps.ready and not apps.loading:
        django.setup()


def run_checks() -> None:
    """Run Django's system checks for their imports, and ignore their findings, as Celery's worker does.

    They import the URLconf and thus the views, whose modules may define tasks and connect signal receivers.
    """
    from django.core import checks

    checks.run_checks()


def discover_tasks() -> None:
    """In a Django project, import what the web process does, and the `tasks` module of each installed application."""
    if is_django_project():
        set_up_django()
        run_checks()
        from django.utils.module_loading import autodiscover_modules

        autodiscover_modules("tasks")
        if (integration := sys.modules.get("fastcore_client.django")) is not None:
            integration.app.import_tasks()
            integration.app.declare_configured_schedules()


def load_task(job: ReceivedJob) -> bool:
    """Import the task of a job that was enqueued through Django's Tasks API. Return whether that has registered it."""
    if TASK_MEMBER not in job.custom or not is_django_project():
        return False
    from fastcore_client.django.api_tasks import load_for_job

    return load_for_job(job)
