import os
import re
from datetime import timedelta

from celery.schedules import crontab
from kombu import Exchange, Queue

SECRET_KEY = "test"
INSTALLED_APPS = ["shop.apps.ShopConfig"]
ROOT_URLCONF = "proj.urls"
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
TIME_ZONE = "Europe/Berlin"

CELERY_BROKER_URL = os.environ["BROKER_URL"]
CELERY_RESULT_BACKEND = os.environ["REDIS_URL"]
CELERY_IMPORTS = ["library"]
CELERY_ACCEPT_CONTENT = ["json", "pickle"]
CELERY_TASK_QUEUES = [Queue("celery"), Queue("reports", Exchange("documents", "topic"), "report.#")]
CELERY_TASK_ROUTES = [{"shop.tasks.routed_*": {"queue": "reports"}, re.compile(r".*\.unserved$"): "nobody"}]
CELERY_TASK_ANNOTATIONS = {"shop.tasks.annotated": {"max_retries": 7}}
CELERY_BEAT_SCHEDULE = {
    "first Monday": {"task": "shop.tasks.add", "schedule": crontab(0, 4, "mon", "1-7"), "args": (1, 2)},
}
if os.environ.get("SCHEDULES"):
    CELERY_BEAT_SCHEDULE["published"] = {"task": "shop.tasks.periodic", "schedule": 1}
    CELERY_BEAT_SCHEDULE["often"] = {
        "task": "shop.tasks.note",
        "schedule": timedelta(seconds=1),
        "args": ["periodic", "configured"],
        "options": {"expires": 30, "queue": "reports"},
    }
