"""Simulates the visitors of a shop, to provide data for the analytics demo."""

import random
import threading
import time
from collections.abc import Callable
from math import pi, sin

from fastcore_services.common.runtime import background
from fastcore_services.demo.analytics import View

PAGES = "/", "/shoes", "/search", "/hats", "/basket", "/coats", "/checkout", "/socks", "/about", "/returns", "/jobs"
POPULARITY = [1 / (rank + 1) for rank in range(len(PAGES))]
PEOPLE = 600
PERIOD = 0.25  # Seconds between batches of simulated page views.
WAVE = 90  # Seconds between traffic peaks.
LATE_FRACTION = 0.02  # The fraction of views that are reported late.


def start(record: Callable[[list[View]], object]) -> None:
    """Start a thread that calls `record` with simulated views several times per second."""
    threading.Thread(target=background.run_restarting, args=[_visit, record], name="visitors", daemon=True).start()


def _visit(record: Callable[[list[View]], object]) -> None:
    rng = random.Random()  # noqa: S311
    while True:
        time.sleep(PERIOD)
        record(views(rng, time.time()))


def views(rng: random.Random, now: float) -> list[View]:
    """Return simulated page views for the last PERIOD seconds.

    There are about 60 per second. During a traffic peak, there are more, and their load times are longer.
    """
    load = 1 + 0.6 * sin(2 * pi * now / WAVE)
    count = round(rng.gauss(60 * PERIOD * load, 2))
    simulated = []
    for _ in range(count):
        [page] = rng.choices(PAGES, POPULARITY)
        most_active = now / 10 % PEOPLE  # The crowd of visitors drifts over time.
        visitor = int(rng.triangular(0, PEOPLE, most_active))
        load_ms = rng.lognormvariate(3.4 + 0.4 * load, 0.6)
        is_late = rng.random() < LATE_FRACTION
        age = rng.uniform(1, 8) if is_late else rng.uniform(0, PERIOD)
        simulated.append(View(page=page, visitor=f"visitor {visitor}", ms=load_ms, at=now - age))
    return simulated
