"""Steady writes to every group of a cluster of the key-value store, by clients that go where they are sent, and when
each was answered."""

import asyncio
import itertools
import time
from collections import Counter
from collections.abc import Sequence

from fastcore.hashing import crc16_slot

SLOTS = 16_384
AGAIN = "TRYAGAIN", "CLUSTERDOWN", "LOADING"
PAUSE_SECONDS = 0.005
"""Before the same is asked again."""
ANSWER_SECONDS = 10.0


class Broken(Exception):
    """It may have been done, or not."""


class Caller:
    """One request at a time. Asks again only what was surely not done."""

    def __init__(self, ports: Sequence[int]):
        self._ports, self._port = list(ports), ports[0]
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    async def ask(self, *words: str) -> str:
        """The answer's first line. Raises Broken."""
        request = f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
        while True:
            if self._reader is None or self._reader.at_eof():
                await self._connect()
            assert self._reader and self._writer
            try:
                self._writer.write(request.encode())
                async with asyncio.timeout(ANSWER_SECONDS):
                    answer = (await self._reader.readline()).decode()
            except (OSError, TimeoutError) as error:
                answer = type(error).__name__
            if answer.startswith("-MOVED"):
                self._turn(int(answer.rpartition(":")[2]))
            elif answer.startswith("-") and answer[1:].startswith(AGAIN):
                await asyncio.sleep(PAUSE_SECONDS)
                if not answer.startswith("-TRYAGAIN"):
                    self._turn()
            elif answer.startswith("-") or not answer.endswith("\r\n"):
                self._turn()
                raise Broken(answer.strip() or "connection closed")
            else:
                return answer

    async def _connect(self) -> None:
        while True:
            try:
                self._reader, self._writer = await asyncio.open_connection("127.0.0.1", self._port)
                return
            except OSError:
                self._turn()
                await asyncio.sleep(PAUSE_SECONDS)

    def _turn(self, port: int = 0) -> None:
        """To another node."""
        self.close()
        if port and port not in self._ports:
            self._ports.append(port)
        self._port = port or self._ports[(self._ports.index(self._port) + 1) % len(self._ports)]

    def close(self) -> None:
        if self._writer:
            self._writer.close()
        self._reader = self._writer = None


class Writers:
    """One client for each group of slots; it writes, and after `pause` seconds again."""

    def __init__(self, ports: Sequence[int], groups: int, pause: float):
        self._ports, self._pause = ports, pause
        self.answered: list[list[tuple[float, float]]] = [[] for _ in range(groups)]
        """Of each group: when, and after how many seconds."""
        self.failed: Counter[str] = Counter()
        self._tasks = [asyncio.create_task(self._write(group)) for group in range(groups)]

    async def _write(self, group: int) -> None:
        caller, groups = Caller(self._ports), len(self.answered)
        key = next(key for i in itertools.count() if crc16_slot(key := f"key:{i}") * groups // SLOTS == group)
        await asyncio.sleep(self._pause * group / groups)
        try:
            while True:
                begun = time.monotonic()
                try:
                    await caller.ask("SET", key, "x" * 100)
                except Broken as error:
                    self.failed[str(error)] += 1
                else:
                    now = time.monotonic()
                    self.answered[group].append((now, now - begun))
                await asyncio.sleep(self._pause)
        finally:
            caller.close()

    async def stop(self) -> None:
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def gaps(self, since: float) -> list[tuple[float, float]]:
        """Of each group the longest time without an answer after `since`, and when that began."""
        found = []
        for answered in self.answered:
            times = [since, *(at for at, _ in answered if at > since), time.monotonic()]
            found.append(max((after - before, before) for before, after in itertools.pairwise(times)))
        return found

    def p99(self, since: float, until: float) -> float:
        """Seconds."""
        took = sorted(took for answered in self.answered for at, took in answered if since < at <= until)
        return took[len(took) * 99 // 100] if took else float("inf")
