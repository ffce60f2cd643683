import os

from celery.schedules import crontab

from mysite.base_settings import *  # noqa: F403

INSTALLED_APPS = ["shop"]

CELERY_BROKER_URL = CELERY_RESULT_BACKEND = os.environ["BROKER_URL"]
CELERY_BEAT_SCHEDULE = {
    "stock": {"task": "shop.tasks.sync_stock", "schedule": 1, "args": ["north"]},
    "nightly": {"task": "shop.tasks.sync_stock", "schedule": crontab(minute=30, hour=4), "args": ["all"]},
}
