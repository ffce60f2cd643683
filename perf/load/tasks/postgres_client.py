"""Runs producer and worker greenlets on a PostgreSQL store until killed, printing the completed total every second.

usage: python -m gevent.monkey --module perf.load.tasks.postgres_client DSN GREENLETS
"""

import secrets
import sys

import gevent
import gevent.event
import gevent.lock
import msgspec

from fastcore_services.tasks.core.job import read_job
from fastcore_services.tasks.core.reports import Done, Report
from fastcore_services.tasks.core.timestamps import now_ms
from fastcore_services.tasks.store.postgres import PostgresStore

BACKLOG_MAX = 2000  # Enforced with a semaphore, because polling accounted for a third of the measured cost.


class ClaimedJob(msgspec.Struct):
    jid: str


class Client:
    def __init__(self, dsn: str):
        self.store = PostgresStore(dsn)
        self.done = 0
        self._permits = gevent.lock.Semaphore(BACKLOG_MAX)
        self._changed = gevent.event.Event()
        self.store.on_change = self._changed.set

    def produce(self) -> None:
        while True:
            self._permits.acquire()
            now = now_ms()
            text = b'{"jid":"%s","jobtype":"noop","args":["some text",5]}' % secrets.token_hex(12).encode()
            assert self.store.push([read_job(text, now)], now) == [None]

    def work(self, number: int) -> None:
        worker = self.store.hello(f"w{number}", {}, now_ms())
        while True:
            self._changed.clear()
            jobs = self.store.claim(worker, ["default"], 1, now_ms())
            if not jobs:
                self._changed.wait(1)
            for job in jobs:
                claimed = msgspec.json.decode(job, type=ClaimedJob)
                assert not self.store.report(worker, Report([Done(claimed.jid)]), now_ms())
                self.done += 1
                self._permits.release()

    def run_ticks(self) -> None:
        while True:
            self.store.tick(now_ms())
            gevent.sleep(0.02)

    def print_progress(self) -> None:
        while True:
            gevent.sleep(1)
            print(self.done, flush=True)


def main() -> None:
    dsn, greenlets = sys.argv[1:]
    client = Client(dsn)
    tasks = [gevent.spawn(client.produce) for _ in range(int(greenlets))]
    tasks += [gevent.spawn(client.work, number) for number in range(int(greenlets))]
    gevent.joinall(
        [*tasks, gevent.spawn(client.run_ticks), gevent.spawn(client.print_progress)], count=1, raise_error=True
    )


if __name__ == "__main__":
    main()
