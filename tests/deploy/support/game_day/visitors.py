"""The traffic of a game day: two requests a second for pages, a cached page, jobs and streams."""

import contextlib
import http.client
import itertools
import json
import threading
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from typing import Self

from tests.support.waiting import eventually

INTERVAL_SECONDS = 0.5
TIMEOUT_SECONDS = 70


class Visitors:
    """Sends requests to `site` at a fixed rate, whether or not earlier ones have been answered."""

    def __init__(self, site: str):
        self._site = site
        self._orders: list[int] = []
        self._stopping = threading.Event()
        self._pool = ThreadPoolExecutor(2 * TIMEOUT_SECONDS + 10)
        self._thread = threading.Thread(target=self._visit, daemon=True)

    def request(self, method: str, path: str) -> tuple[int, bytes]:
        """Return the status and the body of a response, or 0 for none."""
        request = urllib.request.Request(self._site + path, method=method)  # noqa: S310
        with contextlib.suppress(OSError, http.client.HTTPException):
            try:
                with urllib.request.urlopen(request, timeout=TIMEOUT_SECONDS) as response:  # noqa: S310
                    return response.status, response.read()
            except urllib.error.HTTPError as error:
                with error:
                    return error.code, b""
        return 0, b""

    def count_lost_orders(self) -> tuple[int, int]:
        """Return the number of orders acknowledged since the last call, and how many are not shipped within a minute."""
        orders = self._orders
        self._orders = []
        waiting = set(orders)

        def are_shipped() -> bool:
            waiting.difference_update([number for number in waiting if self._is_shipped(number)])
            return not waiting

        with contextlib.suppress(AssertionError):
            eventually(are_shipped, seconds=60)
        return len(orders), len(waiting)

    def _is_shipped(self, number: int) -> bool:
        status, body = self.request("GET", f"/orders/{number}")
        return status == 200 and json.loads(body)["state"] == "shipped"

    def _visit(self) -> None:
        for number in itertools.count():
            if self._stopping.wait(INTERVAL_SECONDS):
                return
            self._pool.submit(self._step, number)

    def _step(self, number: int) -> None:
        match number % 8:
            case 0 | 4:
                self.request("POST", "/jobs/export")
            case 1:
                self.request("GET", "/report")
            case 2:
                if self.request("PUT", f"/orders/{number}")[0] == 202:
                    self._orders.append(number)
            case 3:
                self.request("GET", "/products/1")
            case 5:
                self.request("POST", "/jobs/send_receipt")
            case 6:
                if self.request("PUT", f"/invoices/{number}")[0] == 202:
                    self.request("GET", f"/invoices/{number}")
            case 7:
                self.request("GET", "/token")

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()
        self._pool.shutdown(wait=False)
