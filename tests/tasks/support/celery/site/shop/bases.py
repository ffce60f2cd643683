from celery import Task

from shop.journal import record

try:
    from celery.contrib.django.task import DjangoTask
except ImportError:  # It is new in Celery 5.4.
    DjangoTask = Task


class ProjectTask(DjangoTask):
    flavour = "project"


class Audited(Task):
    max_retries = 1
    default_retry_delay = 0

    def __call__(self, *args, **kwargs):
        record(self.request.id, "call", self.request.retries, self.request.called_directly)
        return super().__call__(*args, **kwargs)

    def before_start(self, task_id, args, kwargs):
        record(task_id, "before_start", args, kwargs)

    def on_success(self, retval, task_id, args, kwargs):
        record(task_id, "on_success", retval, args, kwargs)

    def on_retry(self, exc, task_id, args, kwargs, einfo):
        record(task_id, "on_retry", exc)

    def on_failure(self, exc, task_id, args, kwargs, einfo):
        record(task_id, "on_failure", exc, einfo.type.__name__, "Traceback" in einfo.traceback)

    def after_return(self, status, retval, task_id, args, kwargs, einfo):
        record(task_id, "after_return", status, retval)
