"""The traffic. Visits arrive at random times, whether or not earlier ones have ended, and each checks its result."""

import asyncio
import gzip
import itertools
import json
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import httptools
from websockets.asyncio.client import ClientConnection, connect

TIMEOUT_SECONDS = 60
PRODUCTS = 20
LAST_INVOICE_LINE = b"Thank you"

MIX = {"page": 4, "cached page": 3, "job": 1, "stream": 1}
"""The number of visits of each kind in a cycle."""
REQUESTS_PER_CYCLE = sum(MIX.values()) + MIX["stream"]  # A stream is started by one request, and read by another.


class Response:
    """Collects what the parser reads."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.body = b""
        self.is_complete = False

    def on_body(self, data: bytes) -> None:
        self.body += data

    def on_message_complete(self) -> None:
        self.is_complete = True


class Visitors:
    """Browsers of the site at `port`, which reuse their connections, and one subscriber of the channel `orders`."""

    def __init__(self, port: int):
        self._port = port
        self._numbers = itertools.count(1)
        self._shipped: list[int] = []
        self._announcements: dict[int, asyncio.Future[None]] = {}
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._random = random.Random(0)  # Both sides get the same visits at the same times.
        self._visits: dict[str, Callable[[], Awaitable[None]]] = {
            "page": self._read_order,
            "cached page": self._read_product,
            "job": self._place_order,
            "stream": self._read_invoice,
        }

    @asynccontextmanager
    async def connected(self) -> AsyncIterator[None]:
        """Subscribe, and place the first order, so that there is one to read."""
        token = json.loads(await self._request("GET", "/token"))["token"]
        async with connect(f"ws://127.0.0.1:{self._port}/connection/websocket", ping_interval=None) as subscriber:
            await self._command(subscriber, {"id": 1, "connect": {"token": token}})
            await self._command(subscriber, {"id": 2, "subscribe": {"channel": "orders"}})
            listener = asyncio.create_task(self._listen(subscriber))
            try:
                await asyncio.wait_for(self._place_order(), TIMEOUT_SECONDS)
                yield
            finally:
                listener.cancel()
                while self._idle:
                    _, writer = self._idle.pop()
                    writer.close()

    async def run(self, rate: float, seconds: float) -> dict[str, list[float]]:
        """Send `rate` requests a second, and return the duration of each visit in seconds, by its kind.

        Raises:
            ExceptionGroup: A visit got a wrong result, or none within TIMEOUT_SECONDS.
        """
        cycles = max(1, round(rate * seconds / REQUESTS_PER_CYCLE))
        kinds = [kind for kind, count in MIX.items() for _ in range(count * cycles)]
        self._random.shuffle(kinds)
        # Sorted uniform times are a Poisson process with a given number of arrivals.
        offsets = sorted(self._random.uniform(0, seconds) for _ in kinds)
        durations: dict[str, list[float]] = {kind: [] for kind in MIX}
        start = time.monotonic()
        async with asyncio.TaskGroup() as visits:
            for kind, offset in zip(kinds, offsets, strict=True):
                await asyncio.sleep(start + offset - time.monotonic())
                visits.create_task(self._visit(kind, durations[kind]))
            await asyncio.sleep(start + seconds - time.monotonic())
        return durations

    async def _visit(self, kind: str, durations: list[float]) -> None:
        start = time.monotonic()
        async with asyncio.timeout(TIMEOUT_SECONDS):
            await self._visits[kind]()
        durations.append(time.monotonic() - start)

    async def _read_order(self) -> None:
        body = await self._request("GET", f"/orders/{self._shipped[-1]}")
        _require("state" in json.loads(body), "an order", body)

    async def _read_product(self) -> None:
        number = self._random.randrange(PRODUCTS)
        body = await self._request("GET", f"/products/{number}")
        _require(json.loads(gzip.decompress(body))["number"] == number, "a product", body)

    async def _place_order(self) -> None:
        """Place an order, and wait until its job has announced it."""
        number = next(self._numbers)
        announcement = asyncio.get_running_loop().create_future()
        self._announcements[number] = announcement
        await self._request("PUT", f"/orders/{number}")
        await announcement
        self._shipped.append(number)

    async def _read_invoice(self) -> None:
        """Start a job, and read its stream up to the last line."""
        number = next(self._numbers)
        await self._request("PUT", f"/invoices/{number}")
        body = await self._request("GET", f"/invoices/{number}", until=LAST_INVOICE_LINE)
        _require(b"Invoice %d" % number in body and b"One fine product" in body, "an invoice", body)

    async def _request(self, method: str, path: str, until: bytes | None = None) -> bytes:
        """Return the body of a successful response. Once it contains `until`, close the connection."""
        reader, writer = self._idle.pop() if self._idle else await asyncio.open_connection("127.0.0.1", self._port)
        length = "Content-Length: 0\r\n" if method == "PUT" else ""
        writer.write(f"{method} {path} HTTP/1.1\r\nHost: shop\r\nAccept-Encoding: gzip\r\n{length}\r\n".encode())
        response = Response()
        while not response.is_complete and not (until and until in response.body):
            data = await reader.read(1 << 16)
            _require(bool(data), f"{method} {path}", response.body)
            response.parser.feed_data(data)
        _require(response.parser.get_status_code() in (200, 202), f"{method} {path}", response.body)
        if until:
            writer.close()
            _require(until in response.body, f"{method} {path}", response.body)
        else:
            self._idle.append((reader, writer))
        return response.body

    @staticmethod
    async def _command(subscriber: ClientConnection, command: dict[str, object]) -> None:
        await subscriber.send(json.dumps(command))
        reply = await subscriber.recv(decode=False)
        _require("error" not in json.loads(reply), f"the command {command}", reply)

    async def _listen(self, subscriber: ClientConnection) -> None:
        async for frame in subscriber:
            for line in frame.splitlines():
                message = json.loads(line)
                if message:
                    self._announcements.pop(message["push"]["pub"]["data"]).set_result(None)
                else:
                    await subscriber.send("{}")  # An empty message is a ping.


def _require(is_right: bool, what: str, received: bytes) -> None:
    if not is_right:
        raise RuntimeError(f"the response for {what} is wrong or incomplete: {received[:300]!r}")
