"""Producers and workers on a PostgreSQL store, each a greenlet that does one job at a time, until it is killed. Every
second it prints how many jobs are done so far: `python -m gevent.monkey --module perf.load.tasks.postgres_client DSN
GREENLETS`."""

import secrets
import sys

import gevent
import gevent.event
import gevent.lock
import msgspec

from fastcore_services.tasks.core.job import read_job
from fastcore_services.tasks.core.reports import Done, Report
from fastcore_services.tasks.store.postgres import PostgresStore
from fastcore_services.tasks.store.postgres.store import now_ms

AHEAD = 2000  # jobs that may wait. Nobody polls: that cost a third of what was measured


class Given(msgspec.Struct):
    jid: str


class Client:
    def __init__(self, dsn: str):
        self.store = PostgresStore(dsn)
        self.done = 0
        self._permits = gevent.lock.Semaphore(AHEAD)
        self._news = gevent.event.Event()
        self.store.on_change = self._news.set

    def produce(self) -> None:
        while True:
            self._permits.acquire()
            now = now_ms()
            text = b'{"jid":"%s","jobtype":"noop","args":["some text",5]}' % secrets.token_hex(12).encode()
            assert self.store.push([read_job(text, now)], now) == [None]

    def work(self, number: int) -> None:
        worker = self.store.hello(f"w{number}", {}, now_ms())
        while True:
            self._news.clear()
            jobs = self.store.claim(worker, ["default"], 1, now_ms())
            if not jobs:
                self._news.wait(1)
            for job in jobs:
                given = msgspec.json.decode(job, type=Given)
                assert not self.store.report(worker, Report([Done(given.jid)]), now_ms())
                self.done += 1
                self._permits.release()

    def keep_time(self) -> None:
        while True:
            self.store.tick(now_ms())
            gevent.sleep(0.02)

    def say(self) -> None:
        while True:
            gevent.sleep(1)
            print(self.done, flush=True)


def main() -> None:
    dsn, greenlets = sys.argv[1:]
    client = Client(dsn)
    everyone = [gevent.spawn(client.produce) for _ in range(int(greenlets))]
    everyone += [gevent.spawn(client.work, number) for number in range(int(greenlets))]
    gevent.joinall([*everyone, gevent.spawn(client.keep_time), gevent.spawn(client.say)], count=1, raise_error=True)


if __name__ == "__main__":
    main()
