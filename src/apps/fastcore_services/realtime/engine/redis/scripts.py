"""Lua scripts for the operations that must be atomic in Redis.

With the prefix `fastcore`, the channel `news` has the keys below. The hash tag keeps them in one cluster slot, and its
leading colon ensures that the tag is never empty.

    fastcore{:news}            Pub/Sub channel (PUBLISH, or SPUBLISH in a cluster)
    fastcore{:news}:meta       hash: epoch, started, offset, replication_id, large; version, version_epoch
    fastcore{:news}:history    stream: publications, with IDs of the form OFFSET-MILLISECONDS
    fastcore{:news}:key:K      position of the publication with the idempotency key K
    fastcore{:news}:present    hash: client ID to ClientInfo
    fastcore{:news}:until      sorted set: client IDs by expiry time in milliseconds
    fastcore{:news}:users      hash: number of present clients by user

Each Pub/Sub message starts with a line that holds the offset, epoch and batching delay, as in `57 1f0a93c2 0`.
The field `large` is the offset of the latest publication of more than LARGE_BYTES.
"""

import hashlib
from typing import NamedTuple

from fastcore_services.realtime.core.messages import CLIENT_FIELD
from fastcore_services.realtime.core.publications import PUSH_TAIL
from fastcore_services.realtime.core.stream_log import PAGE_BYTES, VERSION_BYTES
from fastcore_services.realtime.engine.base import FIRST_ENTRY

UNUSED_SECONDS = 60
"""Seconds for which Redis keeps the metadata of a channel without publications, and the minimum for others.

Workers renew it while the channel has subscribers. The TTL is short so that clients cannot fill Redis by subscribing to
many channel names.
"""
LARGE_BYTES = 2048
"""A bounded read does not copy publications of more than this size; see READ."""
SCHEDULE_SECONDS = 30 * 24 * 3600
"""How long Redis keeps the schedule of lifecycle events after its last use."""
EPOCH_ENDED = b"epoch ended"
"""The Pub/Sub message that makes the workers read a channel's position again."""
UNKNOWN_WORKERS = "unknown"
"""The holder of a lease that never confirms anything; see RENEW_LEASE."""
UNKNOWN_WORKERS_MS = 2000  # Every connected worker renews its lease twice in this time.
LOGGED = b'{"log":"'
"""The start of a control message that is also in the command log; see APPEND_COMMAND."""


class Script(NamedTuple):
    """A Lua script and its SHA-1 digest for EVALSHA."""

    text: str
    sha: str

    def call(self, keys: list[bytes], *arguments: object) -> tuple[object, ...]:
        """Build the EVALSHA command that runs this script. Every Redis connection loads the script when it connects."""
        return ("EVALSHA", self.sha, len(keys), *keys, *arguments)


_SHARED = f"""
local UNUSED_MS = {UNUSED_SECONDS * 1000}
local time = redis.call('TIME')
local now = time[1] * 1000 + math.floor(time[2] / 1000)
local function is_expired(entry, ttl)
  return string.match(entry[1], '-(%d+)') + ttl <= now
end
-- Deletes expired publications. The stream's own TTL covers only the newest one.
local function trim_expired(history, ttl)
  while true do
    local oldest = redis.call('XRANGE', history, '-', '+', 'COUNT', 1)[1]
    if not oldest or not is_expired(oldest, ttl) then return end
    redis.call('XDEL', history, oldest[1])
  end
end
"""


# Lua helpers that start a new epoch (history ID) for a channel whenever Redis may have lost writes. Otherwise new
# publications would reuse the offsets of lost ones. Writes can be lost in a restart or failover, and both change
# Redis's replication ID, so the ID is stored with the epoch. It is compared on every call, because a failover can
# happen while the connection stays open.
_EPOCHS = """
local function replication_id()
  local info = redis.pcall('INFO', 'replication')
  local at = type(info) == 'string' and string.find(info, 'master_replid:', 1, true)
  if not at then
    error({err = 'ERR cannot read the replication ID; allow the INFO command, or see redis.detect_rollbacks'})
  end
  return string.sub(info, at + 14, at + 53)
end
local function keep_for(key, ms)
  if redis.call('PTTL', key) < ms then redis.call('PEXPIRE', key, ms) end
end
-- Returns the channel's epoch and offset. If it has no valid epoch, starts `new_epoch`, unless that is empty. `id` is
-- the replication ID, or empty to ignore it.
local function current_epoch(meta_key, history_key, new_epoch, id)
  local meta = redis.call('HMGET', meta_key, 'epoch', 'offset', 'replication_id')
  if meta[1] and (id == '' or meta[3] == id) then return meta[1], meta[2] end
  if new_epoch ~= '' then
    redis.call('HSET', meta_key, 'epoch', new_epoch, 'started', now, 'offset', 0, 'replication_id', id, 'large', 0)
    redis.call('DEL', history_key)
  end
  return new_epoch, '0'
end
"""


def _script(text: str) -> Script:
    text = _SHARED + text
    return Script(text, hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest())


# Publishes a message to several channels and appends it to their histories. Returns 'OFFSET EPOCH' for each channel, or
# '0 0' if the message is not kept in the history.
#
# KEYS: for each channel, the metadata hash, the history stream and the idempotency key.
# ARGV:
#   command: PUBLISH or SPUBLISH.
#   before, after: The two parts of the message, between which the script inserts the offset.
#   size, ttl, meta_ttl: The history's maximum length (0 for no history), and the TTLs in milliseconds.
#   delay: Milliseconds for which delivery may be delayed to batch messages.
#   new_epoch: The epoch to use if the channel has no valid one.
#   version, version_epoch: The publisher's version number as 20 digits (or ''), and the series it belongs to.
#     The message is dropped unless its version is higher than the previous one in the same series.
#   key_ttl: The idempotency key's TTL in seconds, or 0 if there is no key.
#   detects_rollbacks: 1 to start a new epoch after a Redis restart or failover.
#   For each channel, the start of the message, which the history does not keep.
PUBLISH = _script(
    _EPOCHS
    + f"""
local command, before, after, size, ttl, meta_ttl, delay, new_epoch, version, version_epoch, key_ttl,
  detects_rollbacks = unpack(ARGV, 1, 12)
local id = size ~= '0' and detects_rollbacks == '1' and replication_id() or ''
local id_suffix, meta_ms = string.format('-%d', now), math.max(ttl, meta_ttl, UNUSED_MS)
-- A short TTL must not replace the longer one that workers set for their subscribers.
local keep = meta_ms < ttl + 3600000 and keep_for or function(key) redis.call('PEXPIRE', key, meta_ttl) end
local function publish(meta, history, head)
  local epoch, offset = '0', '0'
  if size ~= '0' then epoch, offset = current_epoch(meta, history, new_epoch, id) end
  local last = version ~= '' and redis.call('HMGET', meta, 'version', 'version_epoch')
  local is_old = last and last[1] and last[2] == version_epoch and last[1] >= version
  local body = before
  if size ~= '0' and not is_old then
    local number = redis.call('HINCRBY', meta, 'offset', 1)
    offset = string.format('%d', number)
    body = before .. offset .. after
    redis.call('XADD', history, 'MAXLEN', size, offset .. id_suffix, 'p', string.sub(body, 1, -{PUSH_TAIL + 1}))
    if #body > {LARGE_BYTES} then redis.call('HSET', meta, 'large', offset) end
    if number % 16 == 0 then trim_expired(history, ttl) end -- This only frees memory, because readers trim too.
    redis.call('PEXPIRE', history, ttl)
  end
  if version ~= '' and not is_old then redis.call('HSET', meta, 'version', version, 'version_epoch', version_epoch) end
  if size ~= '0' or version ~= '' then keep(meta, meta_ms) end
  local position = offset .. ' ' .. epoch
  if not is_old then redis.call(command, string.sub(meta, 1, -6), position .. ' ' .. delay .. '\\n' .. head .. body) end
  return position
end
local positions = {{}}
for i = 1, #KEYS / 3 do
  positions[i] = key_ttl ~= '0' and redis.call('GET', KEYS[3 * i])
  if not positions[i] then
    positions[i] = publish(KEYS[3 * i - 2], KEYS[3 * i - 1], ARGV[12 + i])
    if key_ttl ~= '0' then redis.call('SET', KEYS[3 * i], positions[i], 'EX', key_ttl) end
  end
end
return positions
"""
)

# Reads a page of a channel's history. Returns the channel's latest offset, its epoch (the ID of the history), the
# publications, and the offset of the last publication returned.
#
# KEYS: the metadata hash and the history stream.
# ARGV:
#   new_epoch: The epoch to use if the channel has no valid one, or '' to return an empty result in that case.
#   ttl: The history's TTL in milliseconds.
#   command, first, last: XRANGE or XREVRANGE, and the range of offsets to read.
#   limit, max_bytes: Reading stops once this many publications or bytes have been read.
#   is_bounded: 1 to return nil instead of a page that reaches `max_bytes`, which its last publication can far exceed.
#     It does so at once if the range may have a large publication, because Redis would copy that in vain.
#   detects_rollbacks: 1 to start a new epoch after a Redis restart or failover.
READ = _script(
    _EPOCHS
    + """
local new_epoch, ttl, command, first, last, limit, max_bytes, is_bounded, detects_rollbacks = unpack(ARGV)
local epoch, offset = current_epoch(KEYS[1], KEYS[2], new_epoch, detects_rollbacks == '1' and replication_id() or '')
if epoch == '' then return {'0', '', {}, '0'} end
if new_epoch ~= '' then keep_for(KEYS[1], UNUSED_MS) end
if is_bounded == '1' and limit ~= '0' then
  local oldest = command == 'XRANGE' and tonumber(first) or 1
  if tonumber(redis.call('HGET', KEYS[1], 'large') or 0) >= oldest then return nil end
end
-- Reads publications that have not expired. Usually none has, and one command suffices.
local function read_batch(count)
  local batch = redis.call(command, KEYS[2], first, last, 'COUNT', count)
  local oldest = batch[command == 'XRANGE' and 1 or #batch]
  if not oldest or not is_expired(oldest, ttl) then return batch end
  trim_expired(KEYS[2], ttl)
  return redis.call(command, KEYS[2], first, last, 'COUNT', count)
end
local found, reached, bytes_left = {}, '0', tonumber(max_bytes)
while #found < tonumber(limit) and bytes_left > 0 do
  local count = math.min(8, limit - #found) -- Batches are small, because Redis copies each one whole.
  local batch = read_batch(count)
  for _, entry in ipairs(batch) do
    if bytes_left <= 0 then break end
    found[#found + 1], reached = entry[2][2], string.match(entry[1], '%d+')
    bytes_left = bytes_left - #entry[2][2]
  end
  if #batch < count then break end
  first = string.format('%.0f', reached + (command == 'XRANGE' and 1 or -1))
end
if is_bounded == '1' and bytes_left <= 0 then return nil end
return {offset, epoch, found, reached}
"""
)

# Ends a channel's epoch if it had already begun when a publication was acknowledged in another epoch. Returns 1
# if the publication's epoch is still the current one.
#
# KEYS: the metadata hash.
# ARGV: PUBLISH or SPUBLISH, the Pub/Sub channel, and the publication's epoch and age in milliseconds.
END_OVERLAPPING_EPOCH = _script(f"""
local meta = redis.call('HMGET', KEYS[1], 'epoch', 'started')
if meta[1] and meta[2] and meta[1] ~= ARGV[3] and now - meta[2] >= tonumber(ARGV[4]) then
  redis.call('HDEL', KEYS[1], 'epoch')
  redis.call(ARGV[1], ARGV[2], '{EPOCH_ENDED.decode()}')
end
return meta[1] == ARGV[3] and 1 or 0
""")

# Appends a control command to the stream KEYS[1], and publishes it with the additional field "log", which holds the IDs
# of the previous entry and of the new one. Returns the new ID.
#
# ARGV:
#   publish, channel: PUBLISH or SPUBLISH, and the Pub/Sub channel.
#   command: A JSON object.
#   revocation: '' unless the command revokes access. Then it is 'new', or the first ID of a command that was lost. The
#     latter is not published, because workers must read that ID from the log to recognize a duplicate.
#   sequence: A positive random number for the ID.
#   kept, ttl: The number of older commands to keep, and the stream's TTL in seconds.
APPEND_COMMAND = _script(f"""
local publish, channel, command, revocation, sequence, kept, ttl = unpack(ARGV)
-- Trim first: when Redis is out of memory, it still lets a script continue that has begun to write.
redis.call('XTRIM', KEYS[1], 'MAXLEN', kept)
local last = redis.call('XREVRANGE', KEYS[1], '+', '-', 'COUNT', 1)[1]
local previous = last and last[1] or '0-0'
local previous_ms, previous_sequence = string.match(previous, '(%d+)-(%d+)')
local id = now .. '-' .. sequence
if now <= tonumber(previous_ms) then id = string.format('%s-%.0f', previous_ms, previous_sequence + sequence) end
local first_id = revocation == 'new' and id or revocation
redis.call('XADD', KEYS[1], id, 'previous', previous, 'revocation', first_id, 'command', command)
redis.call('EXPIRE', KEYS[1], ttl)
if revocation == '' or revocation == 'new' then
  redis.call(publish, channel, '0 0 0\\n{LOGGED.decode()}' .. previous .. ' ' .. id .. '",' .. string.sub(command, 2))
end
return id
""")

# Reads the entries of the command log KEYS[1] that follow a cursor. If the log does not have the cursor, reads those
# since the worker started. Returns the time in milliseconds, the ID after which it has read, and the entries.
#
# ARGV: the cursor, the worker's uptime in milliseconds, and the maximum number of entries.
READ_COMMANDS = _script("""
local last = redis.call('XRANGE', KEYS[1], ARGV[1], ARGV[1])[1]
  or redis.call('XREVRANGE', KEYS[1], string.format('%.0f', now - ARGV[2]), '-', 'COUNT', 1)[1]
local cursor = last and last[1] or '0-0'
return {now, cursor, redis.call('XRANGE', KEYS[1], '(' .. cursor, '+', 'COUNT', ARGV[3])}
""")

# Renews a worker's lease in the sorted set KEYS[1], whose scores are expiry times in milliseconds.
#
# ARGV: the worker's ID, the lease's duration in milliseconds, and 1 if the set should have that lease already. If Redis
# has lost it, it has lost those of other workers too, so UNKNOWN_WORKERS stands in for them until they have renewed.
RENEW_LEASE = _script(f"""
-- Remove first: when Redis is out of memory, it still lets a script continue that has begun to write.
redis.call('ZREMRANGEBYSCORE', KEYS[1], '-inf', now)
if redis.call('ZADD', KEYS[1], now + ARGV[2], ARGV[1]) == 1 and ARGV[3] == '1' then
  redis.call('ZADD', KEYS[1], now + {UNKNOWN_WORKERS_MS}, '{UNKNOWN_WORKERS}')
end
""")

# Returns the IDs of the workers whose leases in KEYS[1] have not expired.
READ_LEASES = _script("""
return redis.call('ZRANGEBYSCORE', KEYS[1], now, '+inf')
""")

# Extends the TTL of a channel's metadata hash (KEYS[1]) to at least ARGV[1] milliseconds.
RENEW = _script("""
if redis.call('PTTL', KEYS[1]) < tonumber(ARGV[1]) then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end
""")

# Lua helpers for the scripts that track which clients are in a channel. KEYS[1] maps client IDs to their ClientInfo,
# KEYS[2] sorts the IDs by expiry time, and KEYS[3] counts the clients of each user.
_PRESENCE = f"""
local function count_user(info, step)
  local user = string.sub(info, 1, string.find(info, '{CLIENT_FIELD.decode()}', 1, true) or 0)
  if redis.call('HINCRBY', KEYS[3], user, step) <= 0 then redis.call('HDEL', KEYS[3], user) end
end
local function remove(client)
  local info = redis.call('HGET', KEYS[1], client)
  if info then count_user(info, -1) end
  redis.call('HDEL', KEYS[1], client)
  redis.call('ZREM', KEYS[2], client)
  return info
end
local function remove_expired()
  local removed = {{}}
  for _, client in ipairs(redis.call('ZRANGEBYSCORE', KEYS[2], '-inf', now, 'LIMIT', 0, 1000)) do
    removed[#removed + 1] = remove(client) or nil
  end
  return removed
end
"""

# Adds or renews a channel's presence entries, and removes expired ones. ARGV is the TTL in milliseconds, followed by
# pairs of client ID and ClientInfo. Returns the ClientInfo of the removed entries, and the IDs that were missing.
ADD_PRESENCE = _script(
    _PRESENCE
    + """
local added = {}
for i = 2, #ARGV, 2 do
  if redis.call('HSET', KEYS[1], ARGV[i], ARGV[i + 1]) == 1 then
    count_user(ARGV[i + 1], 1)
    added[#added + 1] = ARGV[i]
  end
  redis.call('ZADD', KEYS[2], now + ARGV[1], ARGV[i])
end
for _, key in ipairs(KEYS) do redis.call('PEXPIRE', key, ARGV[1]) end
return {remove_expired(), added}
"""
)

# Removes the client with the ID ARGV[1] from a channel's presence. Returns its ID and ClientInfo if it was present.
REMOVE_PRESENCE = _script(
    _PRESENCE
    + """
local info = remove(ARGV[1])
return info and {ARGV[1], info} or {}
"""
)

# Removes a channel's expired presence entries. Returns the numbers of remaining clients and users, and the ClientInfo
# of the removed entries.
STATS = _script(
    _PRESENCE
    + """
local removed = remove_expired()
return {redis.call('HLEN', KEYS[1]), redis.call('HLEN', KEYS[3]), removed}
"""
)

# KEYS[1] is the hash of present clients, and KEYS[2] the sorted set of their expiry times. Returns a flat list of
# client IDs and their ClientInfo, and the IDs that have expired.
GET_PRESENCE = _script(
    """
return {redis.call('HGETALL', KEYS[1]), redis.call('ZRANGEBYSCORE', KEYS[2], '-inf', now)}
"""
)

# The next four scripts implement the methods of `Schedule`. KEYS[1] is a sorted set, whose scores are 8 times the due
# time in milliseconds, plus 4 if the entry has been touched, plus its state. KEYS[2] names the worker with the lease.

# Begins a schedule if there is none. Its member with the empty name is never due, and has a score that identifies it.
_FIRST_ENTRY_START, _FIRST_ENTRY_END = FIRST_ENTRY.decode().removeprefix("\x00").split("%d")
_BEGIN_SCHEDULE = f"""
if redis.call('EXISTS', KEYS[1]) == 0 then
  local first = '\\0{_FIRST_ENTRY_START}' .. string.format('%.0f', now) .. '{_FIRST_ENTRY_END}'
  redis.call('ZADD', KEYS[1], now * 8, first, string.format('%.0f', now + 2 ^ 50), '')
  redis.call('EXPIRE', KEYS[1], {SCHEDULE_SECONDS})
end
"""

# ARGV: the maximum number of due entries, followed by pairs of name and delay. Returns 0 if the schedule is full.
TOUCH_SCHEDULE = _script(f"""
{_BEGIN_SCHEDULE}
if redis.call('ZCOUNT', KEYS[1], '-inf', now * 8) >= tonumber(ARGV[1]) then return 0 end
for i = 2, #ARGV, 2 do
  local due = (now + ARGV[i + 1]) * 8
  local score = tonumber(redis.call('ZSCORE', KEYS[1], ARGV[i]) or due)
  redis.call('ZADD', KEYS[1], math.min(score - score % 8, due) + 4 + score % 4, ARGV[i])
end
return redis.call('EXPIRE', KEYS[1], {SCHEDULE_SECONDS})
""")

SCHEDULE_LAG = _script("""
local oldest = redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', now * 8, 'LIMIT', 0, 1)[1]
return oldest and now - math.floor(redis.call('ZSCORE', KEYS[1], oldest) / 8) or 0
""")

# ARGV: the worker's ID, the lease in milliseconds, and the limit. Returns the time, each name with its score % 8,
# and the schedule's identity.
CLAIM_SCHEDULE = _script(
    _BEGIN_SCHEDULE
    + """
local identity = redis.call('ZSCORE', KEYS[1], '') or ''
if (redis.call('GET', KEYS[2]) or ARGV[1]) ~= ARGV[1] then return {now, {}, identity} end
local entries = {}
for i, name in ipairs(redis.call('ZRANGEBYSCORE', KEYS[1], '-inf', now * 8 + 7, 'LIMIT', 0, ARGV[3])) do
  local score = tonumber(redis.call('ZSCORE', KEYS[1], name))
  if score % 8 >= 4 then redis.call('ZADD', KEYS[1], score - 4, name) end
  entries[i] = {name, score % 8}
end
if #entries > 0 then redis.call('SET', KEYS[2], ARGV[1], 'PX', ARGV[2]) end
return {now, entries, identity}
"""
)

# ARGV: the worker's ID, the lease in milliseconds, and 1 to release it; then triples of name, state and delay ('' to
# delete the entry). Returns 0 if the worker has lost the lease.
UPDATE_SCHEDULE = _script(f"""
if redis.call('GET', KEYS[2]) ~= ARGV[1] then return 0 end
for i = 4, #ARGV, 3 do
  local score = tonumber(redis.call('ZSCORE', KEYS[1], ARGV[i]) or 0)
  if score % 8 >= 4 then redis.call('ZADD', KEYS[1], score - score % 4 + ARGV[i + 1], ARGV[i])
  elseif ARGV[i + 2] == '' then redis.call('ZREM', KEYS[1], ARGV[i])
  else redis.call('ZADD', KEYS[1], (now + ARGV[i + 2]) * 8 + ARGV[i + 1], ARGV[i]) end
end
redis.call('EXPIRE', KEYS[1], {SCHEDULE_SECONDS})
return ARGV[3] == '1' and redis.call('DEL', KEYS[2]) or redis.call('PEXPIRE', KEYS[2], ARGV[2])
""")

# Implements `StreamStore.commit` for one partition, and deletes expired and excess streams. Returns the partition's
# size in bytes, and 1 for each change that was applied or else 0.
#
# KEYS[1] is a hash, with each stream's record under its key, its pages under "NUMBER:KEY", and the total under "bytes".
# KEYS[2] sorts the streams' keys by the time of their last write.
# ARGV: the partition's capacity, and the milliseconds for which a stream is kept. Then, for each change: the key, the
# expected version, the record, 1 if it starts an epoch, the number of the first new page, and the new pages.
COMMIT_STREAMS = _script(f"""
local PAGE, OVERHEAD = {PAGE_BYTES}, 150 -- Redis needs about this many more bytes for a field.
local data, written, capacity, keep = KEYS[1], KEYS[2], tonumber(ARGV[1]), tonumber(ARGV[2])
local bytes = tonumber(redis.call('HGET', data, 'bytes') or 0)
local function delete(key)
  local record = redis.call('HGET', data, key)
  if record then bytes = bytes - #record - 2 * OVERHEAD end
  redis.call('HDEL', data, key)
  redis.call('ZREM', written, key)
  local number = 0
  while redis.call('HDEL', data, number .. ':' .. key) == 1 do
    bytes = bytes - PAGE - OVERHEAD
    number = number + 1
  end
end
local applied = {{}}
for i = 3, #ARGV, 6 do
  local key, version, record, starts_epoch, first_page, pages = unpack(ARGV, i, i + 5)
  local old = redis.call('HGET', data, key)
  local is_current = string.sub(old or '', 1, {VERSION_BYTES}) == version
  if is_current then
    if old and starts_epoch == '1' then
      delete(key)
      old = false
    end
    redis.call('HSET', data, key, record)
    bytes = bytes + #record + (old and -#old or 2 * OVERHEAD)
    for at = 0, #pages - 1, PAGE do
      local field = string.format('%d:', first_page + at / PAGE) .. key
      bytes = bytes + redis.call('HSET', data, field, string.sub(pages, at + 1, at + PAGE)) * (PAGE + OVERHEAD)
    end
    redis.call('ZADD', written, now, key)
  end
  applied[#applied + 1] = is_current and 1 or 0
end
for _, key in ipairs(redis.call('ZRANGEBYSCORE', written, '-inf', now - keep, 'LIMIT', 0, #applied + 16)) do
  delete(key)
end
while bytes > capacity do
  local oldest = redis.call('ZRANGEBYSCORE', written, '-inf', '+inf', 'LIMIT', 0, 1)[1]
  if oldest then
    delete(oldest)
  else -- Redis has evicted the sorted set, so the streams that it listed cannot be deleted one by one.
    redis.call('DEL', data)
    bytes = 0
  end
end
redis.call('HSET', data, 'bytes', bytes)
redis.call('PEXPIRE', data, keep)
redis.call('PEXPIRE', written, keep)
return {{bytes, applied}}
""")

SCRIPTS = (
    PUBLISH,
    READ,
    END_OVERLAPPING_EPOCH,
    APPEND_COMMAND,
    READ_COMMANDS,
    RENEW_LEASE,
    READ_LEASES,
    RENEW,
    ADD_PRESENCE,
    REMOVE_PRESENCE,
    STATS,
    GET_PRESENCE,
    TOUCH_SCHEDULE,
    SCHEDULE_LAG,
    CLAIM_SCHEDULE,
    UPDATE_SCHEDULE,
    COMMIT_STREAMS,
)
