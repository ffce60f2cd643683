"""The Lua scripts that grant quota in Redis for rate limits that are shared between gateways.

`GRANT` implements the generic cell rate algorithm (GCRA) on Redis's clock. A Redis key holds GCRA's theoretical
arrival time in seconds and nanoseconds, and expires shortly after that time. Times are split into two numbers because
Lua's doubles are not precise enough for nanosecond timestamps.

With each call, the gateway reports how much quota it knows to be used, and the script keeps the higher of the stored
and reported values. This restores the state after Redis loses its data or was unreachable. A report is slightly out of
date when it arrives, so if the key exists, the gateway's Redis timeout is subtracted from it. Otherwise, network delay
would be counted as usage. Reports are ignored if the third stored number is 1, which marks an operator's reset.

`GRANT_WINDOW` implements the sliding window log. It raises the log to the reported usage only if the key is missing or
the gateway has admitted requests without Redis. An operator's reset leaves an empty log, so that the key exists.

Arguments, replies and stored values are strings of little-endian doubles, which cost less than decimal numbers.
`Batch` in `fastcore._internal.proxy.limits` writes the arguments and reads the replies.
"""

from fastcore_services.common.clients.redis import Client
from fastcore_services.gateway.ratelimit.lua_functions import LUA_FUNCTIONS, WINDOW_FUNCTIONS

# The Lua script that takes quota from one rate limit key. Quota is counted in units, like the tokens of a token bucket.
# Each duration is passed as two numbers: seconds and nanoseconds. "Usage" is the time until the quota is full again.
#
# Arguments: the number of units to take, the time to refill one unit, the time to refill the whole quota, the
# usage according to the calling gateway, and that gateway's Redis timeout.
#
# Reply: the number of units granted, the time until the next request can be admitted (or 0), and the current usage.
GRANT = LUA_FUNCTIONS
GRANT += """
local want, unit_s, unit_n, span_s, span_n, reported_s, reported_n, delay_s, delay_n =
  struct.unpack('<ddddddddd', ARGV[1])
local now_s, now_n = server_time()
local s, n, mark = 0, 0, 0
local found = redis.call('GET', KEYS[1])
if found then
  local tat_s, tat_n, reset = struct.unpack('<ddd', found)
  s, n = pair(tat_s - now_s, tat_n - now_n)
  if s < 0 then s, n = 0, 0 end
  mark = reset
  if above(s, n, span_s + 60, span_n) then s, n = span_s, span_n end
  reported_s, reported_n = pair(reported_s - delay_s, reported_n - delay_n)
end
if mark == 0 and above(reported_s, reported_n, s, n) then
  s, n = reported_s, reported_n
  if above(s, n, span_s, span_n) then s, n = span_s, span_n end
end
local function after(units) return pair(s + units * unit_s, n + units * unit_n) end
local available = ((span_s - s) * 1e9 + (span_n - n)) / (unit_s * 1e9 + unit_n)
local units = math.floor(math.max(0, math.min(want, available + 1)))
while units > 0 do
  local end_s, end_n = after(units)
  if not above(end_s, end_n, span_s, span_n) then break end
  units = units - 1
end
local wait_s, wait_n = 0, 0
if units > 0 then
  s, n = after(units)
else
  local end_s, end_n = after(1)
  wait_s, wait_n = pair(end_s - span_s, end_n - span_n)
end
if units > 0 or s > 0 or n > 0 then
  local tat_s, tat_n = pair(now_s + s, now_n + n)
  local keep = math.max(s, mark * span_s) + 2
  redis.call('SET', KEYS[1], struct.pack('<ddd', tat_s, tat_n, mark), 'EX', string.format('%d', keep))
end
return struct.pack('<ddddd', units, wait_s, wait_n, s, n)
"""

# The Lua script that charges waiting requests to a sliding window, or refunds one request.
#
# Arguments: the number of units to take, the limit, the units that the gateway knows to be used, 1 if it admitted some
# of them without Redis, and the extra TTL in seconds. Then the period, the time until the reported units expire, and
# the expiry of the request to refund (or 0).
#
# Reply: the number of units granted, the time until the next request can be admitted (or 0), the units in the window,
# and the units of its oldest entry. Then the expiry of the granted units, and the times until the oldest and the newest
# entry expire.
GRANT_WINDOW = LUA_FUNCTIONS + "local now_s, now_n = server_time()" + WINDOW_FUNCTIONS
GRANT_WINDOW += """
local want, limit, reported, charged_locally, extra_ttl, period_s, period_n, reported_s, reported_n, refund_s,
  refund_n = struct.unpack('<ddddddddddd', ARGV[1])
local w = window_load(KEYS[1], period_s, period_n)
if reported > w.used and (charged_locally == 1 or not w.exists) then
  window_add(w, reported - w.used, pair(now_s + reported_s, now_n + reported_n))
end
if refund_s > 0 and not above(now_s, now_n, refund_s, refund_n) then
  -- The request is in the oldest entry that does not expire before it.
  local own = w.last + 1
  while own > w.first and not above(refund_s, refund_n, window_entry(w, own - 1)) do own = own - 1 end
  if own <= w.last then
    local s, n, units = window_entry(w, own)
    local left = math.max(0, units - 1)
    if own == w.last then w.units = left else redis.call('LSET', w.key, own, struct.pack('<ddd', s, n, left)) end
    w.used, w.changed = w.used - units + left, true
  end
end
local units = math.max(0, math.min(want, limit - w.used))
if units > 0 then window_add(w, units, w.end_s, w.end_n) end
window_store(w, extra_ttl)
local oldest_s, oldest_n, oldest_units = window_expiry(w, 1)
local newest_s, newest_n, wait_s, wait_n = 0, 0, 0, 0
if w.used > 0 then newest_s, newest_n = w.s - now_s, w.n - now_n end
if units < want then wait_s, wait_n = window_expiry(w, w.used + 1 - limit) end
return struct.pack('<ddddddddddd', units, wait_s, wait_n, w.used, oldest_units, w.s, w.n, oldest_s, oldest_n, newest_s,
  newest_n)
"""

_RESET = "return redis.call('SET', KEYS[1], struct.pack('<ddd', 0, 0, 1), 'EX', ARGV[1], 'GET')"
_RESET_WINDOW = """
local before = redis.call('LINDEX', KEYS[1], -1)
redis.call('DEL', KEYS[1])
redis.call('RPUSH', KEYS[1], struct.pack('<dddddd', 0, 0, 0, 0, 0, 0))
redis.call('EXPIRE', KEYS[1], ARGV[1])
return before
"""

NS = 1_000_000_000


def reset_key(client: Client, key: bytes, span_ns: int, is_window: bool) -> bool:
    """Clear a rate limit key in Redis for all gateways, and return whether any of its quota had been used.

    Gateways normally write the usage that they remember back to Redis, which would undo the reset. That is disabled for
    this key for at least `span_ns`, the nanoseconds that a fully used quota takes to refill.
    """
    script = _RESET_WINDOW if is_window else _RESET
    expiry_seconds = span_ns // NS + 2  # The span is rounded up, with one second to spare.
    (old_value,) = client.execute(("EVAL", script, 1, key, expiry_seconds))
    if old_value is None:
        return False
    # Both kinds of value begin with a time in two doubles. It is all zeros if an earlier reset has cleared it.
    stored_time = old_value[:16]
    return any(stored_time)
