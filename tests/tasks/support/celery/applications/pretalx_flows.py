"""What users and administrators of pretalx do."""

import io
import re
from datetime import date
from pathlib import Path

import django
from django.test import Client

from harness import mails, report, until

django.setup()

from django.core.files.base import ContentFile
from django_scopes import scopes_disabled
from PIL import Image
from pretalx.common.models.settings import GlobalSettings
from pretalx.event.domain.event import create_event
from pretalx.event.domain.organiser import create_organiser_with_team
from pretalx.mail.models import QueuedMail
from pretalx.person.models import User

GlobalSettings().settings.update_check_enabled = False
admin = User.objects.create(email="admin@conference.test", name="Admin", is_administrator=True)
with scopes_disabled():
    organiser, _ = create_organiser_with_team(name="Organiser", slug="organiser", users=[admin])
    days = {"date_from": date(2040, 1, 1), "date_to": date(2040, 1, 2)}
    event = create_event(organiser=organiser, locales=["en"], name="Con", slug="con", email=admin.email, **days)


def reset_a_password():
    response = Client().post("/orga/reset/", {"login_email": admin.email})
    return [response.status_code, until(lambda: mails(admin.email))]


def send_the_outbox_while_the_mail_server_is_busy():
    """A task reports its progress and sends further tasks, one of which is retried. The page polls for its result."""
    recipients = ["busy@conference.test", "speaker@conference.test"]
    for to in recipients:
        QueuedMail.objects.create(event=event, to=to, subject="Welcome", text="Hello")
    client = Client()
    client.force_login(admin)
    progress_page = client.post(str(event.orga_urls.send_outbox)).url
    assert "async_id" in progress_page
    done = until(lambda: (page := client.get(progress_page, headers={"HX-Request": "1"})).status_code != 200 and page)
    until(lambda: not QueuedMail.objects.exclude(state="sent").exists())
    messages = [str(message) for message in done.wsgi_request._messages]
    return [done["HX-Redirect"], messages, [mails(to) for to in recipients]]


def upload_a_logo():
    """The task has a countdown."""
    Image.new("RGB", (64, 32), "red").save(png := io.BytesIO(), "PNG")
    event.logo.save("logo.png", ContentFile(png.getvalue()))
    event.process_image("logo")
    logo = until(lambda: (logo := type(event).objects.get(pk=event.pk).logo).name != event.logo.name and logo)
    return [Path(logo.name).suffix, Image.open(logo.path).size]


def reset_the_password_of_an_unknown_address():
    """The task fails, and a receiver of `task_failure` tells the operator."""
    user = User.objects.create(email="unknown@conference.test", name="Unknown")
    Client().post("/orga/reset/", {"login_email": user.email})
    return [subject.rpartition(":")[0] for subject in until(lambda: mails("operator@conference.test"))]


def open_the_admin_dashboard():
    """The page asks kombu's Redis client for the length of the queue, as one of the system checks does."""
    client = Client()
    client.force_login(admin)
    page = client.get("/orga/admin/")
    return re.search(r"Current queue length: <strong>(\d+)", page.text)[1]


with scopes_disabled():
    report(
        reset_a_password,
        send_the_outbox_while_the_mail_server_is_busy,
        upload_a_logo,
        reset_the_password_of_an_unknown_address,
        open_the_admin_dashboard,
    )
