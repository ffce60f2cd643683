"""Makes "fastcore.tasks.django" in INSTALLED_APPS install `fastcore_client.django`."""

from fastcore_client.django.apps import FastcoreTasksConfig as FastcoreTasksConfig
