"""Tasks to look at while they run: `fastcore up` has a worker for them. Those of your own program look the same."""

import time

from fastcore.tasks import App, Retry, chord, current

app = App()  # the broker that FASTCORE_TASKS_URL names, or the one of this machine

REGIONS = "north", "east", "south", "west"


@app.task(retry=5, timeout=30, track=True)
def send_mail(to: str) -> str:
    """The server is busy twice, as servers are: the job fails, and comes again a little later each time."""
    attempt = current().attempt
    if attempt < 3:
        raise Retry(in_=attempt) from ConnectionError(f"the mail server of {to} is busy")
    return f"sent to {to} at attempt {attempt}"


@app.task(track=True)
def sales(region: str, year: int) -> int:
    """Says how far it is."""
    for percent in range(0, 100, 10):
        current().progress(percent, f"{region} in {year}")
        time.sleep(0.3)
    return len(region) * year


@app.task(track=True)
def total(pieces: list[int]) -> str:
    return f"{sum(pieces)} pieces"


@app.task(track=True)
def report(year: int) -> str:
    """All regions at the same time, and their total when each is done. No worker waits for that, this job neither: its
    result is the id of the one that has the total."""
    return chord([sales.job(region, year) for region in REGIONS], total.job()).enqueue().id


@app.task(rate="20/minute", concurrency=2, limit_key="geocoder", track=True)
def locate(address: str) -> tuple[float, float]:
    """Asks somebody who allows us so much: all tasks with this key together, on however many workers."""
    time.sleep(0.5)
    return (len(address) % 90, len(address) % 180)


@app.task(every=60, unique_for=86_400)
def tidy_up() -> None:
    """Comes each minute. While no worker runs one of them waits, and no more."""
