import os

from mysite.base_settings import *  # noqa: F403

INSTALLED_APPS = ["shop", "fastcore_client.django"]

FASTCORE_TASKS = {
    "URL": os.environ["BROKER_URL"],
    "DEFAULTS": {"retry": 0, "track": 86400, "timeout": 86400},
    "SCHEDULES": {
        "stock": {"task": "shop.tasks.sync_stock", "every": 1, "args": ["north"]},
        "nightly": {"task": "shop.tasks.sync_stock", "cron": "30 4 * * *", "args": ["all"]},
    },
}
