-- The globals that scripts see. They are read-only views, so a script leaves nothing behind for the next one. Nothing
-- that loads bytecode, tunes the garbage collector or reaches environments and shared metatables is exposed.
--
-- A wrapper calls its original in a tail call, so that errors show the script's position.
local server = ... -- The server's C functions. The ones that C code calls are added to it.
local READ_ONLY = 'Attempt to modify a readonly table'
local real = {} -- The table behind each view of the globals and of a library.

local function pick(from, names)
    local picked = {}
    for name in names:gmatch('%S+') do picked[name] = from[name] end
    return picked
end

local function refuse_write() error(READ_ONLY, 2) end
local function refuse_raw_write() error(READ_ONLY, 0) end

local function refuse_read(_, name)
    if type(name) ~= 'string' and type(name) ~= 'number' then
        error('the name of a global variable must be a string or number', 2)
    end
    error("Script attempted to access nonexistent global variable '" .. name .. "'", 2)
end

-- Returns a read-only view of `t`, and its hidden metatable. With `strict`, reading a missing field is an error.
function server.read_only(t, strict)
    if strict then setmetatable(t, {__index = refuse_read}) end
    local meta = {__index = t, __newindex = refuse_write, __metatable = false}
    return setmetatable({}, meta), meta
end

-- Lua's standard library --

local G = pick(_G, [[_VERSION assert bit cmsgpack coroutine error gcinfo getmetatable ipairs math rawequal redis select
                     string struct tonumber tostring type unpack]])
G.table = pick(table, 'concat foreach foreachi getn maxn remove sort')
getmetatable('').__metatable = false
string.dump, string.gfind, math.mod = nil, string.gmatch, math.fmod
G.loadstring, math.random, math.randomseed = server.compile, server.random, server.randomseed

local insert, tohex = table.insert, bit.tohex
function G.rawget(t, ...) return rawget(real[t] or t, ...) end
function G.next(t, key) return next(real[t] or t, key) end
function G.pairs(t) if real[t] then return G.next, t, nil end return pairs(t) end
function G.rawset(t, ...) return (real[t] and refuse_raw_write or rawset)(t, ...) end
function G.setmetatable(t, ...) return (real[t] and refuse_raw_write or setmetatable)(t, ...) end
function G.table.insert(t, ...) return (real[t] and refuse_raw_write or insert)(t, ...) end
function bit.tohex(x, digits) return tohex(x, math.max(-8, math.min(8, digits or 8))) end

-- As in Lua 5.1, a coroutine needs a Lua function. The hook then sees how deeply coroutines nest.
for name, new in pairs(pick(coroutine, 'create wrap')) do
    coroutine[name] = function(f) return new(not server.is_c_function(f) and f) end
end

-- As in Redis, pcall returns the error of redis.call as a string.
local function unwrap(ok, ...)
    local text = not ok and type(...) == 'table' and rawget(..., 'err')
    if type(text) == 'string' then return ok, text end
    return ok, ...
end
function G.pcall(...) return unwrap(pcall(...)) end

-- The handler runs after unwinding. Hooks are off while the error of a hook is handled, so it could not be killed then.
local function handle(handler, ok, ...)
    if ok then return ok, ... end
    local handled, result = pcall(handler, ...)
    return ok, not handled and 'error in error handling' or result
end
function G.xpcall(f, handler) return handle(handler, pcall(f)) end

function G.collectgarbage(option)
    if not option or option == 'collect' or option == 'count' or option == 'step' then
        return collectgarbage(option)
    end
    error("collectgarbage accepts only 'collect', 'count' and 'step'", 2)
end

function G.load(read, name)
    local pieces = {}
    while true do
        local ok, piece = G.pcall(read)
        if not ok then return nil, piece end
        if piece == nil or piece == '' then return server.compile(table.concat(pieces), name or '=(load)') end
        if type(piece) ~= 'string' then return nil, 'reader function must return a string' end
        pieces[#pieces + 1] = piece
    end
end

-- cjson, with the interface of lua-cjson 2.1.0. lib_cjson.c encodes, and lib_cjson_decode.c decodes. --

local JSON_DEFAULTS = {
    encode_sparse_array = {false, 2, 10}, encode_max_depth = {1000}, encode_number_precision = {14},
    encode_invalid_numbers = {false}, decode_max_depth = {1000}, decode_invalid_numbers = {true},
}
local SWITCH = {[true] = true, [false] = false, on = true, off = false}

-- Returns the value that argument `i` of the function `name` selects.
local function parse_json_setting(name, i, value)
    local low, high = i == 1 and 1 or 0, name == 'encode_number_precision' and 14 or 2 ^ 31 - 1
    local number, problem = tonumber(value), ('expected integer between %d and %d'):format(low, high)
    if type(JSON_DEFAULTS[name][i]) == 'boolean' then
        if value == 'null' and name == 'encode_invalid_numbers' then return value end
        if SWITCH[value] ~= nil then return SWITCH[value] end
        problem = ("invalid option '%s'"):format(tostring(value))
    elseif number and number >= low and number <= high then
        return number - number % 1
    end
    error(("bad argument #%d to '?' (%s)"):format(i, problem), 3)
end

-- Returns an instance, and a function that restores its default settings.
local function new_json()
    local json, changed = {_NAME = 'cjson', _VERSION = '2.1.0', null = server.decode_json(1, false, 'null')}, {}
    local function get(name) return unpack(changed[name] or JSON_DEFAULTS[name]) end
    for name in pairs(JSON_DEFAULTS) do
        json[name] = function(...)
            local values, given = {get(name)}, {...}
            for i = 1, #values do
                if given[i] ~= nil then values[i] = parse_json_setting(name, i, given[i]) end
            end
            server.on_json_setting()
            changed[name] = values
            return unpack(values)
        end
    end
    function json.encode_keep_buffer() return false end
    function json.new() return (new_json()) end
    function json.decode(...) return server.decode_json(get('decode_max_depth'), get('decode_invalid_numbers'), ...) end
    function json.encode(...)
        local convert, ratio, safe = get('encode_sparse_array')
        local depth, precision = get('encode_max_depth'), get('encode_number_precision')
        return server.encode_json(convert, ratio, safe, depth, precision, get('encode_invalid_numbers'), ...)
    end
    return json, function() changed = {} end
end
G.cjson, server.reset_json = new_json()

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

for name, value in pairs(G) do
    if type(value) == 'table' then
        G[name] = server.read_only(value)
        real[G[name]] = value
    end
end
G._G = server.read_only(G, true)
real[G._G] = G
server.globals, server.environment = G, G._G
