"""Settings of the test project. SITE_SETTINGS and SITE_DATABASE are JSON objects that override them."""

import json
import os

SECRET_KEY = "not secret"
ALLOWED_HOSTS = ["testserver"]
ROOT_URLCONF = "mysite.urls"
INSTALLED_APPS = ["fastcore_client.django", "shop", "crm"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {
    "default": {
        "ENGINE": "django.db.backends.postgresql",
        "HOST": "127.0.0.1",
        "PORT": os.environ.get("SITE_POSTGRES_PORT"),
        "USER": "tester",
        "NAME": "postgres",
        "ATOMIC_REQUESTS": True,
        **json.loads(os.environ.get("SITE_DATABASE", "{}")),
    },
    "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
}
BACKEND = "fastcore_client.django.backend.FastcoreBackend"
TASKS = {
    "default": {"BACKEND": BACKEND, "QUEUES": ["default", "reports"]},
    "retrying": {"BACKEND": BACKEND, "OPTIONS": {"RETRIES": 2, "BACKOFF": 0.001}},
}
FASTCORE_TASKS = {"URL": os.environ.get("SITE_BROKER"), "DEFAULTS": {"track": True, "retry": 0}}

globals().update(json.loads(os.environ.get("SITE_SETTINGS", "{}")))
