import os

from celery import Celery

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "proj.settings")

app = Celery("proj", task_cls="shop.bases:ProjectTask")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()


@app.on_after_finalize.connect
def add_schedules(sender, **_):
    if os.environ.get("SCHEDULES"):
        sender.add_periodic_task(1, sender.signature("shop.tasks.note", ["periodic"], {"event": "added"}))


@app.task(bind=True)
def whoami(self):
    return self.name
