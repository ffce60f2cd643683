"""The bounded log of purges in Redis, whose readers can tell whether they have missed a record.

The log is a sorted set that maps each record to the sequence number of its latest append, so it also tells whether a
given record was appended after some position. The score of the empty member is the floor: records up to it have been
discarded. A hash holds the latest sequence number and a random epoch. The log begins again with a new epoch if either
key is missing, or if the server's replication ID has changed, because a restart or failover can lose writes.
"""

import os
from collections.abc import Sequence
from typing import Any, NamedTuple

from fastcore_services.common.clients.redis import Client
from fastcore_services.common.config.redis import RedisConnection

RECORDS_MAX = 100_000
PAGE = 1000  # Maximum number of records that one call reads, and that it should append.
ID_BYTES = 16

_OPEN = """
local meta, log, server = KEYS[1], KEYS[2], ''
if ARGV[1] == '1' then server = string.match(redis.call('INFO', 'replication'), 'master_replid:(%x+)') end
local saved = redis.call('HMGET', meta, 'epoch', 'head', 'server', 'secret')
local epoch, head, floor = saved[1], tonumber(saved[2]), tonumber(redis.call('ZSCORE', log, ''))
local intact = epoch and #epoch == 16 and head and floor and saved[3] == server
"""

# The first write changes nothing. It fails on a replica, and it exempts the rest of the script from `maxmemory`, so
# that a Redis that is full of cached responses still carries purges.
_EXCHANGE = f"""{_OPEN}
local position, written_to, secret = tonumber(ARGV[3]), ARGV[4], saved[4]
redis.call('HDEL', meta, '')
if not secret or #secret ~= 16 then secret, intact = ARGV[6], false end
if not intact or (epoch == ARGV[2] and position > head) then
  epoch, head = ARGV[5], math.max(head or 0, floor or 0)
  redis.call('UNLINK', log)
  floor = 0
  redis.call('ZADD', log, floor, '')
  redis.call('HSET', meta, 'epoch', epoch, 'head', head, 'server', server, 'secret', secret)
end
local missed = epoch ~= ARGV[2] or position < floor
if missed then position = head end
local records = redis.call('ZRANGEBYSCORE', log, position + 1, '+inf', 'LIMIT', 0, {PAGE})
local more, before = #records == {PAGE}, head
if more then position = tonumber(redis.call('ZSCORE', log, records[#records])) end
if ARGV[7] == '1' or (written_to ~= '' and written_to ~= server) then
  head = head + 1
  redis.call('UNLINK', log)
  redis.call('ZADD', log, head, '')
end
for i = 9, #ARGV do
  head = head + 1
  redis.call('ZADD', log, head, ARGV[i])
end
if head > before then
  written_to = server
  redis.call('HSET', meta, 'head', head)
  local excess = redis.call('ZCARD', log) - 1 - tonumber(ARGV[8])
  if excess > 0 then
    floor = redis.call('ZRANGE', log, excess, excess, 'WITHSCORES')[2]
    redis.call('ZREMRANGEBYRANK', log, 0, excess)
    redis.call('ZADD', log, floor, '')
  end
end
return {{epoch, more and position or head, written_to, secret, records, missed and 1 or 0}}
"""

_LAST_APPENDS = f"""{_OPEN}
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
if not intact then return {{'', 0, now, {{}}}} end
local found = {{}}
for i = 2, #ARGV do found[i - 1] = tonumber(redis.call('ZSCORE', log, ARGV[i])) or floor end
return {{epoch, head, now, found}}
"""


class Cursor(NamedTuple):
    """A reader's position in the log."""

    epoch: bytes = b""
    sequence: int = 0
    written_to: bytes = b""
    """The replication ID of the server to which this reader last appended."""
    secret: bytes = b""
    """Random bytes on which all readers agree. They outlive epochs."""


class Page(NamedTuple):
    """The records after a cursor. If there are PAGE of them, more may follow."""

    cursor: Cursor
    records: list[bytes]
    missed: bool
    """Whether the reader may have missed records that the log no longer has."""


class ChangeLog:
    """The log. All methods raise RedisUnavailableError.

    A reader that has missed records continues at the end. A writer whose server was replaced truncates the log, because
    the old server may have accepted its records after other readers had moved to the new one.

    Args:
        records_max: The number of records beyond which the oldest are discarded.
    """

    def __init__(self, client: Client, settings: RedisConnection, *, records_max: int = RECORDS_MAX):
        self._records_max = records_max
        self._client = client
        self._detects_rollbacks = int(settings.detect_rollbacks)
        # The braces are a hash tag, which puts both keys on the same node of a Redis Cluster.
        self._meta = f"{settings.prefix}:{{purges}}:meta"
        self._log = f"{settings.prefix}:{{purges}}:log"

    def exchange(self, cursor: Cursor, records: Sequence[bytes] = (), *, truncate: bool = False) -> Page:
        """Read the page after `cursor`, then append `records`. `truncate` makes all other readers see `missed`."""
        # The script uses these two only if the log must begin again.
        new_epoch = os.urandom(ID_BYTES)
        new_secret = cursor.secret or os.urandom(ID_BYTES)
        position = (cursor.epoch, cursor.sequence, cursor.written_to)
        arguments = *position, new_epoch, new_secret, int(truncate), self._records_max, *records
        *cursor_fields, received, missed = self._run(_EXCHANGE, *arguments)
        return Page(Cursor(*cursor_fields), received, bool(missed))

    def last_appends(self, records: Sequence[bytes], deadline: float | None) -> tuple[Cursor, float, dict[bytes, int]]:
        """Return the end of the log, Redis's time, and the highest sequence number that each record may have had.

        The epoch and the dict are empty if the log needs a new epoch.
        """
        epoch, head, now_ms, found = self._run(_LAST_APPENDS, *records, deadline=deadline)
        return Cursor(epoch, head), now_ms / 1000, dict(zip(records, found, strict=False))

    def _run(self, script: str, *arguments: object, deadline: float | None = None) -> Any:
        command = ("EVAL", script, 2, self._meta, self._log, self._detects_rollbacks, *arguments)
        return self._client.execute(command, deadline=deadline)[0]
