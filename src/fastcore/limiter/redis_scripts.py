"""The Lua code that runs rate limits in Redis. The gateway's scripts share its functions.

Lua has only doubles, and nanoseconds since 1970 do not fit into 53 bits. Times are therefore pairs of seconds and
nanoseconds.
"""

LUA_FUNCTIONS = """
local function arg(i) return tonumber(ARGV[i]), tonumber(ARGV[i + 1]) end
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
# A log is a list of "seconds:nanoseconds:units", oldest first, where the time is the entry's expiry. The last element
# is the newest entry, followed by the sum of all units and by the entry's expiry before any request was merged into it.
#
# `window_load` returns a table that describes the log without its expired entries: `first` is the index of the oldest
# live entry and `last` that of the newest. After `window_add`, the caller must call `window_store`.
WINDOW_FUNCTIONS = """
local function numbers(text)
  local found = {}
  for digits in string.gmatch(text, '%d+') do found[#found + 1] = tonumber(digits) end
  return unpack(found)
end
local function window_entry(w, i)
  if i == w.last then return w.s, w.n, w.units end
  return numbers(redis.call('LINDEX', w.key, i))
end
local function window_load(key, period_s, period_n)
  local w = {key = key, first = 0, last = 0, s = 0, n = 0, units = 0, used = 0, opened_s = 0, opened_n = 0}
  w.period = period_s * 1e9 + period_n
  w.end_s, w.end_n = pair(now_s + period_s, now_n + period_n)
  w.exists = redis.call('LINDEX', key, -1)
  if not w.exists then return w end
  w.s, w.n, w.units, w.used, w.opened_s, w.opened_n = numbers(w.exists)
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
      local entry = string.format('%d:%d:%d', w.s, w.n, w.units)
      if w.exists then redis.call('LSET', w.key, -1, entry) else redis.call('RPUSH', w.key, entry) end
      w.last, w.exists = w.last + 1, redis.call('RPUSH', w.key, '')
    end
    w.units, w.opened_s, w.opened_n = 0, s, n
  end
  w.s, w.n, w.units, w.used, w.changed = s, n, w.units + units, w.used + units, true
end
-- Write the changes. The key expires at least `extra` seconds after its newest entry.
local function window_store(w, extra)
  if not w.changed then return end
  local newest = string.format('%d:%d:%d:%d:%d:%d', w.s, w.n, w.units, w.used, w.opened_s, w.opened_n)
  if w.exists then redis.call('LSET', w.key, -1, newest) else redis.call('RPUSH', w.key, newest) end
  if w.first > 0 then redis.call('LTRIM', w.key, w.first, -1) end
  redis.call('EXPIRE', w.key, string.format('%d', math.max(0, w.s - now_s) + 1 + extra))
  w.first, w.last = 0, w.last - w.first
end
"""

# The script that checks and updates a key's quotas atomically.
#
# KEYS: one Redis key per quota. A GCRA key is a string, "seconds:nanoseconds", that holds the time at which the quota
# is fully replenished.
#
# ARGV: the operation (hit, peek or reset); the current time ("" for Redis's clock); extra TTL in seconds. Then five
# values for each quota: "window", the cost, the limit and the period; or "gcra", the time to replenish the cost and the
# time to replenish a full burst. Like FC_GCRA_BACK_NS, the script tolerates a clock that steps back by 60 seconds.
#
# Reply: 1 if all quotas allow the request, else 0. Then a list for each quota. For GCRA, it is the time until the quota
# would be full without this request. For a window, it is the units used without this request, the time until the oldest
# entry expires, and the time until enough have expired for this request.
CHECK = LUA_FUNCTIONS
CHECK += """
local now_s, now_n = arg(2)
if not now_s then now_s, now_n = server_time() end
local extra_ttl = tonumber(ARGV[4])
"""
CHECK += WINDOW_FUNCTIONS
CHECK += """
-- Both functions return whether the quota allows the request, and a function that finishes it and returns the reply.
local function check_gcra(key, at)
  local charge_s, charge_n = arg(at)
  local span_s, span_n = arg(at + 2)
  local s, n = 0, 0
  local found = redis.call('GET', key)
  if found then
    local tat_s, tat_n = numbers(found)
    s, n = pair(tat_s - now_s, tat_n - now_n)
    if s < 0 then s, n = 0, 0 end
  end
  local stepped = above(s, n, span_s + 60, span_n)
  if stepped then s, n = span_s, span_n end
  local free = charge_s == 0 and charge_n == 0
  local after_s, after_n = pair(s + charge_s, n + charge_n)
  return free or not above(after_s, after_n, span_s, span_n), function(write, charge)
    if not charge then after_s, after_n = s, n end
    if write and (stepped or (charge and not free)) then
      local tat = string.format('%d:%d', pair(now_s + after_s, now_n + after_n))
      redis.call('SET', key, tat, 'EX', string.format('%d', after_s + 1 + extra_ttl))
    end
    return {s, n}
  end
end
local function check_window(key, at)
  local cost, limit = arg(at)
  local w = window_load(key, arg(at + 2))
  local used = w.used
  local allowed = cost == 0 or used + cost <= limit
  return allowed, function(write, charge)
    if charge and cost > 0 then window_add(w, cost, w.end_s, w.end_n) end
    if write then window_store(w, extra_ttl) end
    local reset_s, reset_n = window_expiry(w, 1)
    local retry_s, retry_n = 0, 0
    if not allowed and cost <= limit then retry_s, retry_n = window_expiry(w, used + cost - limit) end
    return {used, reset_s, reset_n, retry_s, retry_n}
  end
end
local reply, finish = {1}, {}
for i, key in ipairs(KEYS) do
  local allowed
  allowed, finish[i] = (ARGV[5 * i] == 'window' and check_window or check_gcra)(key, 5 * i + 1)
  if not allowed then reply[1] = 0 end
end
for i, key in ipairs(KEYS) do
  reply[i + 1] = finish[i](ARGV[1] == 'hit', ARGV[1] == 'hit' and reply[1] == 1)
  if ARGV[1] == 'reset' then redis.call('DEL', key) end
end
return reply
"""
