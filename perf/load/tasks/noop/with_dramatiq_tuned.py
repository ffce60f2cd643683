"""The no-op task on dramatiq, with the settings that make one sequential producer fastest."""

import os

import dramatiq
import redis
from dramatiq.brokers.redis import RedisBroker

from perf.load.tasks.noop import record_start

client = redis.Redis.from_url(os.environ["TASKS_URL"], single_connection_client=True)
dramatiq.set_broker(RedisBroker(client=client, middleware=[]))
noop = dramatiq.actor(record_start)


def enqueue() -> None:
    noop.send()
