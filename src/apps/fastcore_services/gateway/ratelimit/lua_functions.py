"""The Lua functions that the scripts in `quota_script` are built from.

Lua has only doubles, and nanoseconds since 1970 do not fit into 53 bits. Times are therefore pairs of seconds and
nanoseconds.
"""

LUA_FUNCTIONS = """
local function pair(s, n)
  local carry = math.floor(n / 1000000000)
  return s + carry, n - carry * 1000000000
end
local function above(s, n, than_s, than_n)
  return s > than_s or (s == than_s and n > than_n)
end
local function server_time()
  local now = redis.call('TIME')
  return tonumber(now[1]), tonumber(now[2]) * 1000
end
"""

# The sliding window log of fc/shm/window.h. These functions require `now_s` and `now_n` to be defined.
#
# A log is a list of entries, oldest first. Each holds three doubles: the seconds and nanoseconds of its expiry, and its
# units. The newest entry also holds the sum of all units, and its expiry before any request was merged into it.
#
# `window_load` returns a table that describes the log without its expired entries: `first` is the index of the oldest
# live entry and `last` that of the newest, and `exists` is whether the list has an element for the newest. After
# `window_add`, the caller must call `window_store`.
#
# Indexes are passed to Redis as strings, because it formats a number slowly.
WINDOW_FUNCTIONS = """
local function window_entry(w, i)
  if i == w.last then return w.s, w.n, w.units end
  local s, n, units = struct.unpack('<ddd', redis.call('LINDEX', w.key, string.format('%d', i)))
  return s, n, units
end
local function window_load(key, period_s, period_n)
  local w = {key = key, first = 0, last = 0, s = 0, n = 0, units = 0, used = 0, opened_s = 0, opened_n = 0}
  w.period = period_s * 1e9 + period_n
  w.end_s, w.end_n = pair(now_s + period_s, now_n + period_n)
  w.exists = redis.call('LINDEX', key, '-1')
  if not w.exists then return w end
  w.s, w.n, w.units, w.used, w.opened_s, w.opened_n = struct.unpack('<dddddd', w.exists)
  w.last = redis.call('LLEN', key) - 1
  if above(now_s, now_n, w.s, w.n) then w.first, w.units, w.used = w.last, 0, 0 end
  while w.first < w.last do
    local s, n, units = window_entry(w, w.first)
    if not above(now_s, now_n, s, n) then break end
    w.first, w.used = w.first + 1, w.used - units
  end
  if above(w.s, w.n, w.end_s + 60, w.end_n) then
    w.first, w.units, w.changed = w.last, w.used, true
    w.s, w.n, w.opened_s, w.opened_n = w.end_s, w.end_n, w.end_s, w.end_n
  end
  w.changed = w.changed or w.first > 0
  return w
end
-- Return the time until the entry with the log's `wanted`-th unit expires, and the units up to that entry.
local function window_expiry(w, wanted)
  local sum = 0
  for i = w.first, w.last do
    local s, n, units = window_entry(w, i)
    sum = sum + units
    if sum >= wanted then return s - now_s, n - now_n, sum end
  end
  return 0, 0, 0
end
local function window_add(w, units, s, n)
  if w.used > 0 and above(w.s, w.n, s, n) then s, n = w.s, w.n end
  local coarse = w.last - w.first + 1 >= 1024 and (s - w.opened_s) * 1e9 + (n - w.opened_n) <= w.period / 1024
  if w.units == 0 or not (coarse or (s == w.s and n == w.n)) then
    if w.units > 0 then
      local entry = struct.pack('<ddd', w.s, w.n, w.units)
      if w.exists then redis.call('LSET', w.key, '-1', entry) else redis.call('RPUSH', w.key, entry) end
      w.last, w.exists = w.last + 1, false
    end
    w.units, w.opened_s, w.opened_n = 0, s, n
  end
  w.s, w.n, w.units, w.used, w.changed = s, n, w.units + units, w.used + units, true
end
-- Write the changes. The key expires at least `extra` seconds after its newest entry.
local function window_store(w, extra)
  if not w.changed then return end
  local newest = struct.pack('<dddddd', w.s, w.n, w.units, w.used, w.opened_s, w.opened_n)
  if w.exists then redis.call('LSET', w.key, '-1', newest) else redis.call('RPUSH', w.key, newest) end
  if w.first > 0 then redis.call('LTRIM', w.key, w.first, '-1') end
  redis.call('EXPIRE', w.key, string.format('%d', math.max(0, w.s - now_s) + 1 + extra))
  w.first, w.last = 0, w.last - w.first
end
"""
