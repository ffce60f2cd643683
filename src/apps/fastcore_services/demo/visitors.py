"""Visitors of a shop that does not exist, so that the analytics page has something to show."""

import random
import threading
import time
from collections.abc import Callable
from math import pi, sin

from fastcore_services.common.runtime import background
from fastcore_services.demo.analytics import View

PAGES = "/", "/shoes", "/search", "/hats", "/basket", "/coats", "/checkout", "/socks", "/about", "/returns", "/jobs"
POPULARITY = [1 / (place + 1) for place in range(len(PAGES))]
PEOPLE = 600
PERIOD = 0.25  # seconds
WAVE = 90  # seconds from rush to rush
TOLD_LATE = 0.02  # of the views, as by phones in a tunnel


def start(take: Callable[[list[View]], object]) -> None:
    """take: gets some views a few times a second, for ever."""
    threading.Thread(target=background.run_restarting, args=[_visit, take], name="visitors", daemon=True).start()


def _visit(take: Callable[[list[View]], object]) -> None:
    chance = random.Random()  # noqa: S311
    while True:
        time.sleep(PERIOD)
        take(views(chance, time.time()))


def views(chance: random.Random, now: float) -> list[View]:
    """Those of one period: some 60 a second, more in a rush, when the shop is slower, too."""
    rush = 1 + 0.6 * sin(2 * pi * now / WAVE)
    many = round(chance.gauss(60 * PERIOD * rush, 2))
    return [
        View(
            page=chance.choices(PAGES, POPULARITY)[0],
            visitor=f"visitor {int(chance.triangular(0, PEOPLE, now / 10 % PEOPLE))}",
            ms=chance.lognormvariate(3.4 + 0.4 * rush, 0.6),
            at=now - (chance.uniform(1, 8) if chance.random() < TOLD_LATE else chance.uniform(0, PERIOD)),
        )
        for _ in range(many)
    ]
