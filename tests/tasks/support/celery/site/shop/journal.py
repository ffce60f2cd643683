"""A file in which all processes record events by subject."""

import json
import time
from pathlib import Path

FILE = Path("journal")


def record(subject, *event):
    with FILE.open("a") as file:
        file.write(json.dumps([subject, *event], default=repr) + "\n")


def read(subject):
    lines = FILE.read_text().split("\n")[:-1] if FILE.exists() else []
    return [event for name, *event in map(json.loads, lines) if name == subject]


def until(check, seconds=30):
    deadline = time.monotonic() + seconds
    while not (value := check()):
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)
    return value


def wait(subject, kind, times=1):
    """Return the subject's events once `times` of them are of this kind."""
    until(lambda: sum(event[0] == kind for event in read(subject)) >= times)
    return read(subject)
