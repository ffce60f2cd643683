"""Clients that write steadily to every group of a key-value cluster and record when each write completes."""

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import Sequence

from fastcore.hashing import crc16_slot

SLOTS = 16_384
RETRYABLE_ERRORS = "TRYAGAIN", "CLUSTERDOWN", "LOADING"
PAUSE_SECONDS = 0.005
"""Delay before a retry."""
REPLY_TIMEOUT = 10.0


class UnknownOutcomeError(Exception):
    """The request failed, and may or may not have been applied."""


class ClusterClient:
    """Sends one request at a time, follows redirects, and retries only requests that were certainly not applied."""

    def __init__(self, ports: Sequence[int]):
        self._ports = list(ports)
        self._port = ports[0]
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def execute(self, *words: str) -> str:
        """Send a command and return the first line of its reply. Raise UnknownOutcomeError if it fails."""
        request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        while True:
            if self._reader is None or self._reader.at_eof():
                await self._connect()
            assert self._reader and self._writer
            try:
                self._writer.write(request.encode())
                async with asyncio.timeout(REPLY_TIMEOUT):
                    reply = (await self._reader.readline()).decode()
            except (OSError, TimeoutError) as error:
                reply = type(error).__name__
            if reply.startswith("-MOVED"):
                self._switch_node(int(reply.rpartition(":")[2]))
            elif reply.startswith("-") and reply[1:].startswith(RETRYABLE_ERRORS):
                await asyncio.sleep(PAUSE_SECONDS)
                if not reply.startswith("-TRYAGAIN"):
                    self._switch_node()
            elif reply.startswith("-") or not reply.endswith("\r\n"):
                self._switch_node()
                raise UnknownOutcomeError(reply.strip() or "connection closed")
            else:
                return reply

    async def _connect(self) -> None:
        while True:
            try:
                self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
                return
            except OSError:
                self._switch_node()
                await asyncio.sleep(PAUSE_SECONDS)

    def _switch_node(self, port: int = 0) -> None:
        """Disconnect, and use `port` or else the next node for the following request."""
        self.close()
        if port and port not in self._ports:
            self._ports.append(port)
        self._port = port or self._ports[(self._ports.index(self._port) + 1) % len(self._ports)]

    def close(self) -> None:
        if self._writer:
            self._writer.close()
        self._reader = None
        self._writer = None


class Writers:
    """Runs one client per slot group, which waits `pause` seconds between writes."""

    def __init__(self, ports: Sequence[int], groups: int, pause: float):
        self._ports = ports
        self._pause = pause
        self.completions: list[list[tuple[float, float]]] = [[] for _ in range(groups)]
        """Per group, the (completion time, latency in seconds) of each successful write."""
        self.failed: Counter[str] = Counter()
        self._tasks = [asyncio.create_task(self._write(group)) for group in range(groups)]

    async def _write(self, group: int) -> None:
        caller = ClusterClient(self._ports)
        groups = len(self.completions)
        key = next(key for i in itertools.count() if crc16_slot(key := f"key:{i}") * groups // SLOTS == group)
        await asyncio.sleep(self._pause * group / groups)
        try:
            while True:
                begun = time.monotonic()
                try:
                    await caller.execute("SET", key, "x" * 100)
                except UnknownOutcomeError as error:
                    self.failed[str(error)] += 1
                else:
                    now = time.monotonic()
                    self.completions[group].append((now, now - begun))
                await asyncio.sleep(self._pause)
        finally:
            caller.close()

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def gaps(self, since: float) -> list[tuple[float, float]]:
        """Return each group's longest period without a successful write after `since`, as (seconds, start time)."""
        found = []
        for completions in self.completions:
            times = [since, *(at for at, _ in completions if at > since), time.monotonic()]
            found.append(max((after - before, before) for before, after in itertools.pairwise(times)))
        return found

    def p99(self, since: float, until: float) -> float:
        """Return the p99 latency, in seconds, of the writes that completed in the given interval."""
        took = sorted(took for completions in self.completions for at, took in completions if since < at <= until)
        return took[len(took) * 99 // 100] if took else float("inf")
