-- The globals that scripts see. They are read-only views, so a script leaves nothing behind for the next one. Nothing
-- that loads bytecode, tunes the garbage collector or reaches environments and shared metatables is exposed, which rules
-- out CVE-2022-0543, CVE-2022-24735, CVE-2024-46981 and CVE-2025-46818.
local server = ... -- The server's C functions. The ones that C code calls are added to it.

local EXPOSED = [[_VERSION assert bit cjson cmsgpack collectgarbage coroutine error gcinfo getmetatable ipairs loadstring
                  math next pairs pcall rawequal rawget rawset redis select setmetatable string struct table tonumber
                  tostring type unpack xpcall]]
local G = {}
for name in EXPOSED:gmatch('%S+') do G[name] = _G[name] end

-- Lua's standard library. wrappers.c has already replaced some of its functions, such as loadstring. --

G.os = {clock = server.clock}
string.dump = nil
string.gfind = string.gmatch

function G.load(read, name)
    local pieces = {}
    while true do
        local ok, piece = pcall(read)
        if not ok then return nil, piece end
        if piece == nil or piece == '' then return loadstring(table.concat(pieces), name or '=(load)') end
        if type(piece) ~= 'string' then return nil, 'reader function must return a string' end
        pieces[#pieces + 1] = piece
    end
end

-- The parts of `redis` that need no C. As in Redis, breakpoint and debug do nothing outside a debugging session. --

local INVALID = 'ERR wrong number or type of arguments'
local function is_text(...) return select('#', ...) == 1 and type(...) == 'string' end

function redis.error_reply(...)
    if not is_text(...) then return {err = INVALID} end
    local code, text = (...):match('^%-?([^ ]*) (.*)')
    text = (text or (...):gsub('^%-', '')):match('^[\r\n]*(.-)[\r\n]*$')
    return {err = (code or 'ERR') .. ' ' .. text}
end
function redis.status_reply(...) return is_text(...) and {ok = ...} or {err = INVALID} end
function redis.replicate_commands() return true end
function redis.breakpoint() return false end
function redis.debug() end
redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
redis.LOG_DEBUG, redis.LOG_VERBOSE, redis.LOG_NOTICE, redis.LOG_WARNING = 0, 1, 2, 3
local major, minor, patch = redis.REDIS_VERSION:match('(%d+).(%d+).(%d+)')
redis.REDIS_VERSION_NUM = major * 0x10000 + minor * 0x100 + patch

-- The views. getmetatable() returns views too, because the metatables of strings and of the globals are shared. --

for name, value in pairs(G) do
    if type(value) == 'table' then G[name] = server.read_only(value) end
end
getmetatable('').__metatable = server.read_only({__index = G.string})

local environment, meta = server.read_only(G, true)
meta.__metatable = server.read_only({})
G._G = environment
server.globals = G
server.environment = environment
