"""The Lua script that grants quota in Redis for rate limits that are shared between gateways.

The script implements the generic cell rate algorithm (GCRA) on Redis's clock. A Redis key holds GCRA's theoretical
arrival time as "seconds:nanoseconds", and expires shortly after that time. Times are split into two numbers because
Lua's doubles are not precise enough for nanosecond timestamps.

With each call, the gateway reports how much quota it knows to be used, and the script keeps the higher of the stored
and reported values. This restores the state after Redis loses its data or was unreachable. A report is slightly out of
date when it arrives, so if the key exists, the gateway's Redis timeout is subtracted from it. Otherwise, network delay
would be counted as usage. Reports are ignored if the stored value ends in "r", which marks an operator's reset.
"""

from fastcore.limiter.redis_time import LUA_FUNCTIONS
from fastcore_services.common.runtime.redis_connection import Client

# The Lua script that takes quota from one rate limit key. Quota is counted in units, like the tokens of a token bucket.
# Each duration is passed as two numbers: seconds and nanoseconds. "Usage" is the time until the quota is full again.
#
# Arguments: the number of units to take, the cost of one request in units, the time to refill one unit, the time to
# refill the whole quota, the usage according to the calling gateway, and that gateway's Redis timeout.
#
# Reply: the number of units granted, the current usage, and the time until the next request can be admitted.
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
_RESET = "return redis.call('SET', KEYS[1], '0:0r', 'EX', ARGV[1], 'GET')"

NS = 1_000_000_000


def reset_key(client: Client, key: bytes, span_ns: int) -> bool:
    """Clear a rate limit key in Redis for all gateways, and return whether any of its quota had been used.

    Gateways normally write the usage that they remember back to Redis, which would undo the reset. That is disabled for
    this key for at least `span_ns`, the nanoseconds that a fully used quota takes to refill.
    """
    (before,) = client.execute(("EVAL", _RESET, 1, key, span_ns // NS + 2))
    return before not in (None, b"0:0r")
