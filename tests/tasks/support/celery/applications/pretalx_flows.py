"""Three things that users of pretalx do, each of which needs the worker."""

import io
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


with scopes_disabled():
    report(reset_a_password, send_the_outbox_while_the_mail_server_is_busy, upload_a_logo)
