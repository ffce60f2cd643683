"""What an administrator writes in the local.py of the project's template."""

import os

from allianceauth.project_template.project_name.settings.base import *  # noqa: F403

import harness  # noqa: F401

BROKER_URL = os.environ["BROKER_URL"]
CACHES["default"]["LOCATION"] = os.environ["REDIS_URL"]  # noqa: F405
CELERYBEAT_SCHEDULE = {}  # Most of its entries call the game's servers.
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3", "OPTIONS": {"timeout": 60}}}
DEBUG = False
LOGGING = {}
SITE_URL = "https://alliance.test"
CSRF_TRUSTED_ORIGINS = [SITE_URL]
STATICFILES_DIRS = []
STORAGES["staticfiles"] = {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}  # noqa: F405
ESI_SSO_CALLBACK_URL = f"{SITE_URL}/sso/callback"
ESI_SSO_CLIENT_ID = "test"
ESI_SSO_CLIENT_SECRET = "test"
ESI_USER_CONTACT_EMAIL = "admin@alliance.test"
