"""What the applications' settings and flows share: an outbox, the worker's list of tasks, and waiting."""

import json
import smtplib
import time
from pathlib import Path

from celery.signals import worker_ready
from django.core.mail.backends.base import BaseEmailBackend
from django.core.management import call_command
from django.db.backends.signals import connection_created

OUTBOX = Path("outbox")
TASKS = Path("tasks.json")


@worker_ready.connect
def write_tasks(sender, **_):
    TASKS.write_text(json.dumps(sorted(name for name in sender.app.tasks if not name.startswith("celery."))))


def lock_at_begin(connection, **_):
    """Make SQLite's transactions wait for each other. By default, one fails when it writes after another has."""
    connection._start_transaction_under_autocommit = lambda: connection.cursor().execute("BEGIN IMMEDIATE")


connection_created.connect(lock_at_begin)


class Outbox(BaseEmailBackend):
    """Records messages in a file.

    The server is busy for the first message to an address that starts with "busy", and knows none with "unknown".
    """

    def send_messages(self, messages):
        for message in messages:
            if message.to[0].startswith("unknown"):
                raise smtplib.SMTPResponseException(550, "no such user")
            is_refused = message.to[0].startswith("busy") and not mails(message.to[0])
            with OUTBOX.open("a") as file:
                file.write(json.dumps([message.to[0], "refused" if is_refused else str(message.subject)]) + "\n")
            if is_refused:
                raise smtplib.SMTPResponseException(421, "try again later")
        return len(messages)


def mails(recipient):
    """Return the subjects of the messages to an address."""
    lines = OUTBOX.read_text().split("\n")[:-1] if OUTBOX.exists() else []
    return [subject for to, subject in map(json.loads, lines) if to == recipient]


def until(check):
    deadline = time.monotonic() + 90
    while not (value := check()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)
    return value


def report(*flows):
    """Run the system checks and the flows, and write the flows' results and the worker's tasks to observed.json."""
    call_command("check")
    until(TASKS.exists)
    observed = {flow.__name__: flow() for flow in flows}
    Path("observed.json").write_text(json.dumps({**observed, "tasks": json.loads(TASKS.read_text())}))
