"""Only the system checks import this module in a worker."""

from celery import shared_task

urlpatterns = []


@shared_task
def beside_views():
    return "found"
