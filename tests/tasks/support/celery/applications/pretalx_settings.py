import os

os.environ |= {"PRETALX_DATA_DIR": os.getcwd(), "PRETALX_DEBUG": "False"}  # noqa: PTH109
os.environ |= {"PRETALX_CELERY_BROKER": os.environ["BROKER_URL"], "PRETALX_CELERY_BACKEND": os.environ["REDIS_URL"]}

from pretalx.settings import *  # noqa: F403

import harness  # noqa: F401

ADMINS = ["operator@conference.test"]
ALLOWED_HOSTS = ["*"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3", "OPTIONS": {"timeout": 60}}}
CACHES = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
SESSION_ENGINE = "django.contrib.sessions.backends.db"
EMAIL_BACKEND = "harness.Outbox"
STORAGES["staticfiles"] = {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}  # noqa: F405
VITE_IGNORE = True
