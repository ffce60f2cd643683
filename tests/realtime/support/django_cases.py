"""Tests of the Python helper in a Django project. They run in their own process, because they configure Django."""

import contextlib
import json
import unittest
from typing import Any

import django
from django.conf import settings
from django.core.management import call_command
from django.db import transaction
from django.test import Client, SimpleTestCase, TestCase
from django.urls import path

from fastcore_client import realtime
from fastcore_client.realtime.django_webhooks import webhook, webhook_without_login
from fastcore_client.realtime.testing import FakeServer


def greet(request: Any, event: dict[str, Any]) -> dict[str, Any]:
    return realtime.allow(data=request.user.get_username())


urlpatterns = [path("private", webhook(greet)), path("open", webhook_without_login(greet))]
CONNECT = {"client": "c"}


class Commits(SimpleTestCase):
    databases = frozenset({"default"})

    def setUp(self) -> None:
        self.server = self.enterContext(FakeServer())

    def test_only_what_is_committed_is_published(self) -> None:
        realtime.publish_on_commit("a", "at once")
        with transaction.atomic():
            realtime.publish_on_commit("a", "committed", using="default")
            with contextlib.suppress(KeyError), transaction.atomic():
                realtime.publish_on_commit("a", "rolled back")
                raise KeyError
            assert len(self.server.published) == 1
        assert [each.data for each in self.server.published] == ["at once", "committed"]

    def test_manual_transaction_is_refused(self) -> None:
        transaction.set_autocommit(False)
        self.addCleanup(transaction.set_autocommit, True)
        with self.assertRaises(transaction.TransactionManagementError):
            realtime.publish_on_commit("a", 1)


class InsideTheTransactionOfATest(TestCase):
    setUp = Commits.setUp
    test_only_what_is_committed_is_published = Commits.test_only_what_is_committed_is_published


class Webhooks(TestCase):
    def setUp(self) -> None:
        server = self.enterContext(FakeServer())
        self.client = Client(enforce_csrf_checks=True, headers=server.webhook_headers)

    def post(self, url: str, event: Any, **options: Any) -> Any:
        body = event if isinstance(event, str) else json.dumps(event)
        return self.client.post(url, body, content_type="application/json", **options)

    def test_handler_runs_for_a_logged_in_user(self) -> None:
        from django.contrib.auth.models import User

        self.client.force_login(User.objects.create(username="ann"))
        assert self.post("/private", CONNECT).json() == {"result": {"data": "ann"}}

    def test_client_without_a_login_is_disconnected(self) -> None:
        assert self.post("/private", CONNECT).json()["disconnect"]["code"] == 4501
        assert self.post("/private", {**CONNECT, "user": "1"}).json()["disconnect"]["code"] == 4001

    def test_notification_and_open_webhook_need_no_login(self) -> None:
        assert "result" in self.post("/private", {"events": []}).json()
        assert "result" in self.post("/open", CONNECT).json()

    def test_wrong_secret_or_method_is_refused(self) -> None:
        for url in ("/private", "/open"):
            assert self.post(url, {}, headers={"X-Webhook-Secret": "wrong"}).status_code == 400
            assert self.client.get(url).status_code == 405

    def test_data_that_python_cannot_parse_is_refused(self) -> None:
        for data in ("9" * 5000, "[" * 100_000):
            assert self.post("/open", f'{{"data": {data}}}').json()["error"]["code"] == 400


if __name__ == "__main__":
    settings.configure(
        ALLOWED_HOSTS=["*"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.sessions"],
        MIDDLEWARE=[
            "django.contrib.sessions.middleware.SessionMiddleware",
            "django.middleware.csrf.CsrfViewMiddleware",
            "django.contrib.auth.middleware.AuthenticationMiddleware",
            "django.contrib.auth.middleware.LoginRequiredMiddleware",
        ],
        ROOT_URLCONF=__name__,
        SECRET_KEY="test",
    )
    django.setup()
    call_command("migrate", verbosity=0)
    unittest.main()
