"""Streams in Redis. Each belongs to one of a few partitions, whose keys share a cluster slot and a limit in bytes."""

import zlib
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import takewhile
from typing import Any

from fastcore_services.realtime.config.streams import PARTITIONS
from fastcore_services.realtime.engine.base import EngineError
from fastcore_services.realtime.engine.redis import scripts
from fastcore_services.realtime.engine.redis.topics import Topics
from fastcore_services.realtime.engine.streams import Change, StreamLimits


class RedisStreams:
    """Implements `StreamStore`. A full partition evicts the streams that have not been written to for longest."""

    def __init__(self, topics: Topics, limits: StreamLimits):
        self._topics = topics
        self._capacity = limits.capacity
        self._keep_ms = limits.keep_ms
        self._used_bytes: dict[str, int] = {}
        """The size of each partition after this worker's last write to it."""

    def load(self, keys: Sequence[str]) -> list[bytes | None]:
        def command(partition: str, indexes: list[int]) -> tuple[object, ...]:
            return "HMGET", self._topics.key(partition, ":data"), *(keys[index] for index in indexes)

        records: list[bytes | None] = [None] * len(keys)
        for _, indexes, reply in self._execute_by_partition(keys, command):
            for index, record in zip(indexes, reply, strict=True):
                records[index] = record
        return records

    def commit(self, changes: Sequence[Change]) -> list[bool]:
        def command(partition: str, indexes: list[int]) -> tuple[object, ...]:
            arguments: list[object] = [self._capacity // PARTITIONS, self._keep_ms]
            for index in indexes:
                key, version, record, append = changes[index]
                arguments += [key, version, record, int(append.starts_epoch), append.first_page, append.pages]
            redis_keys = [self._topics.key(partition, ":data"), self._topics.key(partition, ":written")]
            return scripts.COMMIT_STREAMS.call(redis_keys, *arguments)

        applied = [False] * len(changes)
        for partition, indexes, reply in self._execute_by_partition([change.key for change in changes], command):
            self._used_bytes[partition], results = reply
            for index, result in zip(indexes, results, strict=True):
                applied[index] = bool(result)
        return applied

    def read(self, key: str, first_page: int, count: int) -> tuple[bytes | None, bytes]:
        partition = _partition_of(key)
        fields = [f"{number}:{key}" for number in range(first_page, first_page + count)]
        with self._topics.link(partition).read_permit():
            record, *pages = self._topics.execute(
                partition, "HMGET", self._topics.key(partition, ":data"), key, *fields
            )
        return record, b"".join(takewhile(bool, pages))

    def notify(self, messages: Sequence[tuple[str, bytes]]) -> None:
        """Do not wait for the replies, so that the writer prepares its next request while the readers are served."""
        for channel, message in messages:
            with suppress(EngineError):
                self._topics.link(channel).send(*self._topics.send_command(channel, message))

    def fill(self) -> float:
        return sum(self._used_bytes.values()) / self._capacity

    def _execute_by_partition(
        self, keys: Sequence[str], command: Callable[[str, list[int]], tuple[object, ...]]
    ) -> list[tuple[str, list[int], Any]]:
        """Execute one command for the keys of each partition. Return the partitions, the keys' indexes and replies."""
        groups: dict[str, list[int]] = defaultdict(list)
        for index, key in enumerate(keys):
            groups[_partition_of(key)].append(index)
        commands = [(partition, command(partition, indexes)) for partition, indexes in groups.items()]
        replies = self._topics.pipeline(commands, failed={})
        for reply in replies:
            if isinstance(reply, Exception):
                raise reply
        return list(zip(groups, groups.values(), replies, strict=True))


def _partition_of(key: str) -> str:
    """Return the internal channel after which the keys of a stream's partition are named."""
    return f"\x00streams-{zlib.crc32(key.encode()) % PARTITIONS}"
