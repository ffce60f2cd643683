"""Exact time arithmetic for the Lua scripts that run GCRA in Redis.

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
