"""What users and administrators of SQUAD do."""

import json

import django
from django.test import Client

from harness import mails, report, until

django.setup()

from django.contrib.auth.models import User
from django_celery_results.models import TaskResult
from rest_framework.authtoken.models import Token
from squad.ci.models import Backend, TestJob
from squad.ci.tasks import cancel, poll
from squad.core.models import Group

token = Token.objects.create(user=User.objects.create(username="admin", is_superuser=True, is_staff=True))
client = Client(HTTP_AUTH_TOKEN=token.key, HTTP_AUTHORIZATION=f"Token {token.key}")
project = Group.objects.create(slug="team").projects.create(slug="kernel", wait_before_notification=None)
project.subscriptions.create(email="subscriber@kernel.test")


def submit_test_results():
    tests = json.dumps({"boot/network": "pass", "boot/disk": "fail"})
    response = client.post("/api/submit/team/kernel/v1/arm", {"tests": tests, "metadata": '{"job_id": "1"}'})
    return [response.status_code, until(lambda: mails("subscriber@kernel.test"))]


def request_a_report():
    """One task enqueues another, and then fails because its result is a model."""
    build = project.builds.get(version="v1")
    response = client.get(f"/api/builds/{build.pk}/report/", {"email_recipient": "reader@kernel.test"})
    subjects = until(lambda: mails("reader@kernel.test"))
    stored = build.delayed_reports.get()
    return [response.status_code, subjects, stored.status_code, "boot/disk" in stored.output_text]


def run_a_job_on_a_ci_backend():
    """The tasks have routes and chosen ids. The backend invents random test results."""
    Backend.objects.create(name="lab", implementation_type="fake")
    response = client.post("/api/submitjob/team/kernel/v2/arm", {"backend": "lab", "definition": "boot"})
    until(TestJob.objects.filter(submitted=True).exists)
    poll.delay()
    job = until(TestJob.objects.filter(job_status="Finished").first)
    return [response.status_code, job.job_id, job.fetched, job.testrun.metadata["foo"]]


def cancel_a_deleted_job():
    result = cancel.delay(404)
    return [type(result.get(timeout=90, propagate=False)).__name__, result.state]


def look_at_failures_in_the_admin():
    until(lambda: TaskResult.objects.filter(status="FAILURE").count() >= 2)
    client.force_login(token.user)
    path = "/admin/django_celery_results/taskresult/"
    rows = client.get(path, {"status": "FAILURE"}).context_data["cl"].result_list
    pages = [client.get(f"{path}{row.pk}/change/").content.decode() for row in rows]
    return [
        sorted(json.loads(row.result)["exc_type"] for row in rows),
        sum("TestJob matching query does not exist" in page for page in pages),
    ]


report(
    submit_test_results,
    request_a_report,
    run_a_job_on_a_ci_backend,
    cancel_a_deleted_job,
    look_at_failures_in_the_admin,
)
