"""What administrators of Alliance Auth do. It uses django-celery-beat with its own scheduler, and celery-once."""

import django
from django.test import Client

from harness import report, until

django.setup()

from allianceauth.authentication.models import User
from allianceauth.eveonline.tasks import run_model_update
from allianceauth.services.tasks import update_groups_for_user
from django.core.cache import cache
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from esi.models import CallbackRedirect

PERIODIC_TASKS = "/admin/django_celery_beat/periodictask/"

client = Client()
client.force_login(User.objects.create(username="admin", is_superuser=True, is_staff=True))


def dashboard(**expected):
    """Wait until the dashboard's panel of tasks shows these numbers, and return them."""
    until(lambda: expected.items() <= client.get("/task-counts/").json().items())
    return expected


def see_an_idle_worker():
    """The panel asks the worker for its active tasks, and the broker for the length of the queue."""
    return dashboard(tasks_running=0, tasks_queued=0, tasks_total=0)


def update_a_deleted_user():
    update_groups_for_user.delay(404)
    return dashboard(tasks_failed=1, tasks_running=0)


def update_the_models_twice():
    """The second call is dropped while the first waits."""
    first = run_model_update.apply_async(countdown=3)
    second = run_model_update.delay()
    until(lambda: run_model_update.get_key() not in cache)
    return [bool(first.id), second.state, dashboard(tasks_succeeded=1)]


def is_cleaned_up_after(request):
    """Leave an abandoned login behind, make a request, and wait for the task that deletes the login."""
    CallbackRedirect.objects.create(session_key="abandoned")
    status = request().status_code
    return [status, until(lambda: not CallbackRedirect.objects.exists())]


def add_a_periodic_task_and_run_it_by_hand():
    interval = IntervalSchedule.objects.create(every=1, period="seconds")
    form = {"name": "clean up", "regtask": "esi.tasks.cleanup_callbackredirect", "interval": interval.pk}
    client.post(f"{PERIODIC_TASKS}add/", {**form, "args": "[0]", "kwargs": "{}", "headers": "{}"})
    selection = {"_selected_action": PeriodicTask.objects.get(name="clean up", enabled=False).pk}
    return is_cleaned_up_after(lambda: client.post(PERIODIC_TASKS, {"action": "run_tasks", **selection}))


def enable_the_periodic_task():
    selection = {"_selected_action": PeriodicTask.objects.get(name="clean up").pk}
    first_run = is_cleaned_up_after(lambda: client.post(PERIODIC_TASKS, {"action": "enable_tasks", **selection}))
    return [first_run, is_cleaned_up_after(lambda: client.get(PERIODIC_TASKS))]


report(
    see_an_idle_worker,
    update_a_deleted_user,
    update_the_models_twice,
    add_a_periodic_task_and_run_it_by_hand,
    enable_the_periodic_task,
)
