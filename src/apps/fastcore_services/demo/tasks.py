"""Example tasks. `fastcore up` runs a worker for them."""

import os
import re
import time

from fastcore_client import App, Retry, chord, current
from fastcore_services.demo import ranking
from fastcore_services.demo.backend import Backend
from fastcore_services.demo.settings import from_environment

app = App()  # Uses the broker at FASTCORE_TASKS_URL, or the local one.

REGIONS = "north", "east", "south", "west"
TOKEN_SECONDS = 0.08
FIRST_PARAGRAPH = (
    "Attempt {attempt} wrote this paragraph. There is no language model here, but its tokens would travel the same "
    "way: from a task worker to the real-time server, and through the gateway to this page.\n\n"
)
SECOND_PARAGRAPH = (
    "Attempt {attempt} wrote this one. Each paragraph is a step of the job. If an attempt fails, the page is reset, "
    "and the text of the finished steps returns at once, although they do not run again."
)


@app.task(name="send_mail", retry=5, timeout=30, track=True)
def send_mail(to: str) -> str:
    """Demonstrate retries: fail twice, with an increasing delay, and then succeed."""
    attempt = current().attempt
    if attempt < 3:
        raise Retry(in_=attempt) from ConnectionError(f"the mail server of {to} is busy")
    return f"sent to {to} at attempt {attempt}"


@app.task(retry=3, timeout=30, track=True)
def announce_ranking(room: str) -> str:
    """Read a chat room's most active users from the key-value store, and publish them to the room."""
    settings = from_environment(os.environ)
    job_id = current().id
    text = f"Most messages: {ranking.top(settings.kv, room, 5)}"
    payload = {"id": job_id, "user": "worker", "name": "Task worker", "text": text, "at": int(time.time() * 1000)}
    Backend(settings).call("publish", channel=f"chat:{room}", data=payload, idempotency_key=job_id)
    return text


@app.task(retry=3, timeout=60, track=True)
def answer(question: str, fails: bool) -> None:
    """Demonstrate a stream with two steps. If `fails` is set, the first attempt fails in the middle of the second."""
    job = current()
    job.stream.write({"question": question, "attempt": job.attempt}, event="start")
    job.step("first paragraph", _write_paragraph, FIRST_PARAGRAPH, 0, fails=False)
    job.step("second paragraph", _write_paragraph, SECOND_PARAGRAPH, 50, fails=fails and job.attempt == 1)


def _write_paragraph(template: str, start_percent: int, *, fails: bool) -> str:
    job = current()
    tokens = re.findall(r"\S+\s*", template.format(attempt=job.attempt))
    for index, token in enumerate(tokens):
        percent = start_percent + 50 * index // len(tokens)
        if fails and index == len(tokens) // 2:
            job.stream.write("[The attempt fails here.]")
            raise Retry(in_=2) from ConnectionError("the model is overloaded")
        job.progress(percent, "Writing")
        job.stream.write(token)
        time.sleep(TOKEN_SECONDS)
    return f"{len(tokens)} tokens"


@app.task(track=True)
def sales(region: str, year: int) -> int:
    """Demonstrate progress reporting while computing the sales of one region."""
    for percent in range(0, 100, 10):
        current().progress(percent, f"{region} in {year}")
        time.sleep(0.3)
    return len(region) * year


@app.task(track=True)
def total(pieces: list[int]) -> str:
    """Add up the numbers of pieces sold, which the `sales` task computed for each region."""
    return f"{sum(pieces)} pieces"


@app.task(track=True)
def report(year: int) -> str:
    """Demonstrate a chord: run `sales` for all regions in parallel, and then `total`.

    Returns the job ID of `total` immediately, so no worker blocks on the results.
    """
    return chord([sales.job(region, year) for region in REGIONS], total.job()).enqueue().id


@app.task(rate="20/minute", concurrency=2, limit_key="geocoder", track=True)
def locate(address: str) -> tuple[float, float]:
    """Demonstrate rate and concurrency limits with a simulated geocoding call that returns made-up coordinates.

    All tasks with the same `limit_key` share these limits, across all workers.
    """
    time.sleep(0.5)
    return (len(address) % 90, len(address) % 180)


# The schedule stays in var/. Its own queue keeps these jobs from the worker of a later Procfile.
@app.task(every=60, unique_for=86_400, queue="demo-maintenance")
def tidy_up() -> None:
    """Demonstrate a periodic task, which runs once a minute and does nothing.

    `unique_for` prevents duplicate jobs, so they do not pile up while no worker is running.
    """
