"""A chord whose first member loses its process once, just before or just after the result backend has counted it."""

import os
import time
from pathlib import Path

from celery import chord, shared_task


@shared_task(bind=True)
def member(self, number, moment):
    crashed = Path(f"crashed {moment}")
    if number == 0 and not crashed.exists():
        count = self.backend.on_chord_part_return

        def crash(*args):
            if moment == "after":
                count(*args)
            crashed.touch()
            os._exit(1)

        self.backend.on_chord_part_return = crash
    return [number, time.time()]  # Each run has another result.


@shared_task
def numbers(results):
    return [number for number, _ in results]


@shared_task
def start_chord(moment):
    """Return the id of the body. The last member is late, so that a chord that miscounts ends without it."""
    members = [member.s(0, moment), member.s(1, moment), member.s(2, moment).set(countdown=2)]
    return chord(members)(numbers.s()).id
