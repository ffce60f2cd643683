import os
import sys
from types import SimpleNamespace

# Importing the front end would download its JavaScript libraries.
sys.modules["squad.frontend.setup"] = SimpleNamespace(setup_staticfiles=lambda: None)
os.environ |= {"SECRET_KEY": "test", "SQUAD_CELERY_BROKER_URL": os.environ["BROKER_URL"]}

from squad.settings import *  # noqa: F403

import harness  # noqa: F401

DEBUG = False
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3", "OPTIONS": {"timeout": 60}}}
EMAIL_BACKEND = "harness.Outbox"
MEDIA_ROOT = "media"
