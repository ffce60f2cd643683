"""The Redis script for shared rate limits. One call grants a batch of units for one key.

The script implements GCRA on Redis's clock. A key holds its theoretical arrival time as "seconds:nanoseconds" and
expires shortly after that time. Times are pairs because Lua has only doubles. The suffix "r" marks a key that was
reset, for which the usage that gateways report is ignored.

Each call reports the key's usage as last known to the gateway. This restores the state after Redis loses its data, and
adds the usage that was counted locally during an outage. If the key exists, the maximum reply delay is subtracted from
the reported usage. Otherwise every call would advance the state by one round trip.
"""

import hashlib
from typing import Any

from redis.exceptions import NoScriptError

from fastcore.limiter.redis_time import LUA_FUNCTIONS

# ARGV: the units requested, the cost of a request, and then four (seconds, ns) pairs: the interval per unit, the burst
# duration, the reported usage and the maximum reply delay.
# Reply: the units granted, and then two pairs: the current usage and the time until one request would be admitted.
GRANT = LUA_FUNCTIONS
GRANT += """
local want, cost = tonumber(ARGV[1]), tonumber(ARGV[2])
local unit_s, unit_n = arg(3)
local span_s, span_n = arg(5)
local reported_s, reported_n = arg(7)
local delay_s, delay_n = arg(9)
local now_s, now_n = server_time()
local s, n, mark = 0, 0, ''
local found = redis.call('GET', KEYS[1])
if found then
  local tat_s, tat_n, reset = string.match(found, '^(%d+):(%d+)(r?)$')
  s, n = pair(tonumber(tat_s) - now_s, tonumber(tat_n) - now_n)
  if s < 0 then s, n = 0, 0 end
  mark = reset
  if above(s, n, span_s + 60, span_n) then s, n = span_s, span_n end
  reported_s, reported_n = pair(reported_s - delay_s, reported_n - delay_n)
end
if mark == '' and above(reported_s, reported_n, s, n) then
  s, n = reported_s, reported_n
  if above(s, n, span_s, span_n) then s, n = span_s, span_n end
end
local function after(units) return pair(s + units * unit_s, n + units * unit_n) end
local available = ((span_s - s) * 1e9 + (span_n - n)) / (unit_s * 1e9 + unit_n)
local units = math.floor(math.max(0, math.min(want, available + 1)) / cost) * cost
while units > 0 do
  local end_s, end_n = after(units)
  if not above(end_s, end_n, span_s, span_n) then break end
  units = units - cost
end
local wait_s, wait_n = 0, 0
if units > 0 then
  s, n = after(units)
else
  local end_s, end_n = after(cost)
  wait_s, wait_n = pair(end_s - span_s, end_n - span_n)
end
if units > 0 or s > 0 or n > 0 then
  local tat_s, tat_n = pair(now_s + s, now_n + n)
  local keep = math.max(s, mark == 'r' and span_s or 0) + 2
  redis.call('SET', KEYS[1], string.format('%d:%d', tat_s, tat_n) .. mark, 'EX', string.format('%d', keep))
end
return {units, s, n, wait_s, wait_n}
"""
_SHA = hashlib.sha1(GRANT.encode(), usedforsecurity=False).hexdigest()

NS = 1_000_000_000


def grant(client: Any, calls: list[tuple[bytes, list[int]]]) -> list[Any]:
    """Request rate limit quota by running the Lua script in Redis for each (key, arguments) pair in `calls`.

    Returns the replies in the same order.

    This takes one round trip, or three if Redis has to load the script first.
    """
    replies = _pipeline(client, calls)
    if any(isinstance(reply, NoScriptError) for reply in replies):
        client.script_load(GRANT)
        missing = [index for index, reply in enumerate(replies) if isinstance(reply, NoScriptError)]
        for index, reply in zip(missing, _pipeline(client, [calls[index] for index in missing]), strict=True):
            replies[index] = reply
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply
    return replies


def _pipeline(client: Any, calls: list[tuple[bytes, list[int]]]) -> list[Any]:
    pipeline = client.pipeline(transaction=False)
    for key, arguments in calls:
        pipeline.execute_command("EVALSHA", _SHA, 1, key, *arguments)
    return list(pipeline.execute(raise_on_error=False))


def reset_key(client: Any, key: bytes, span_ns: int) -> bool:
    """Clear a rate limit key in Redis for all gateways, and return whether it had any usage.

    For at least `span_ns`, the refill time of a full burst, the script ignores the usage that gateways report for the
    key.
    """
    before = client.set(key, b"0:0r", ex=span_ns // NS + 2, get=True)
    return before not in (None, b"0:0r")
