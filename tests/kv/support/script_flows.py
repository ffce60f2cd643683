"""Runs a typical flow of a library that is built on Lua scripts, and prints what it has observed as JSON.

It is a program because Django's settings are global, and because django-cacheops depends on PYTHONHASHSEED.

python -m tests.kv.support.script_flows LIBRARY URL
"""

import json
import sys
from typing import Any
from unittest import mock

import redis

from tests.support.waiting import SECONDS, eventually


def run_reqless(url: str) -> list[Any]:
    """Return the unparsed replies of the scripts, so that the order of JSON keys is compared too."""
    import reqless

    replies = []

    class RecordingClient(reqless.Client):
        def __call__(self, command: str, *args: Any) -> Any:
            reply = super().__call__(command, *args)
            replies.append([command, reply])
            return reply

    with mock.patch("time.time", return_value=1_800_000_000.5):  # The client passes its time to the scripts.
        client = RecordingClient(url, hostname="worker")
        queue = client.queues["jobs"]
        queue.put("app.First", '{"n": 1}', jid="first", tags=["red", "blue"], priority=5)
        queue.put("app.Second", "{}", jid="second", tags=["red"], depends=["first"])
        queue.put("app.Flaky", "{}", jid="flaky", retries=1)
        client.jobs.tagged("red")
        queue.pop().complete()
        for job in queue.pop(2):
            if job.jid == "flaky":
                job.retry()
            else:
                job.fail("broken", "It always fails")
        queue.pop().complete()
        jobs = client.jobs.get("first", "second", "flaky")
        assert [job.state for job in jobs] == ["complete", "failed", "complete"]
        client.jobs.failed()
        queue.stats()
    return replies


def run_cacheops(url: str) -> list[Any]:
    """Return the number of SQL queries of each read, and the schemes, whose fields are in the order of `pairs`."""
    import django
    from django.conf import settings
    from django.core.management import call_command
    from django.db import connection
    from django.test.utils import CaptureQueriesContext

    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHEOPS_REDIS=url,
        CACHEOPS={"auth.user": {"ops": "all", "timeout": 3600}},
    )
    django.setup()
    call_command("migrate", verbosity=0)
    from django.contrib.auth.models import User

    fields = {"username": "ann", "first_name": "Ann", "last_name": "Lee", "email": "ann@example.com", "is_staff": False}

    def read() -> list[Any]:
        with CaptureQueriesContext(connection) as queries:
            found = [user.is_active for user in User.objects.filter(**fields)]
        return [found, len(queries)]

    user = User.objects.create(**fields)
    reads = [read(), read()]
    user.is_active = False
    user.save()
    reads.append(read())
    assert reads == [[[True], 1], [[True], 0], [[False], 1]]
    client = redis.from_url(url, decode_responses=True)
    schemes = {key: sorted(client.smembers(key)) for key in client.keys("schemes:*")}
    assert schemes
    return [reads, schemes, sorted(client.keys("conj:*"))]


def run_limits(url: str) -> dict[str, Any]:
    import limits

    storage = limits.storage.storage_from_string(url)
    limit = limits.parse("3 per 100 years")  # No window ends during the test.
    results = {}
    for name, strategy in limits.strategies.STRATEGIES.items():
        limiter = strategy(storage)
        hits = [limiter.hit(limit, name) for _ in range(5)]
        assert hits == [True, True, True, False, False]
        results[name] = [hits, limiter.get_window_stats(limit, name).remaining]
    return results


def run_dramatiq(url: str) -> list[Any]:
    import dramatiq
    from dramatiq.brokers.redis import RedisBroker

    broker = RedisBroker(url=url)
    attempts: list[str] = []

    @dramatiq.actor(broker=broker, min_backoff=10, max_retries=1)
    def work(name: str) -> None:
        attempts.append(name)
        if name == "broken" or (name == "flaky" and attempts.count(name) == 1):
            raise ValueError(name)

    for name in [*map(str, range(20)), "flaky", "broken"]:
        work.send(name)
    work.send_with_options(args=("delayed",), delay=100)
    worker = dramatiq.Worker(broker, worker_timeout=100)
    worker.start()
    try:
        eventually(lambda: len(attempts) == 25 and broker.client.zcard("dramatiq:default.XQ"), "all attempts")
        broker.join(work.queue_name, timeout=int(SECONDS * 1000))
    finally:
        worker.stop()
    dead = [json.loads(message)["args"] for message in broker.client.hvals("dramatiq:default.XQ.msgs")]
    return [sorted(attempts), dead, broker.client.hlen("dramatiq:default.msgs")]


FLOWS = {"reqless": run_reqless, "django-cacheops": run_cacheops, "limits": run_limits, "dramatiq": run_dramatiq}

if __name__ == "__main__":
    print(json.dumps(FLOWS[sys.argv[1]](sys.argv[2])))
