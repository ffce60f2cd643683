-- Redis Functions, and the "#!lua" line of scripts and libraries.
--
-- Libraries are strings in the system database, so they are replicated, snapshotted and backed up like keys:
--     library:<name>               the lower-case names of its functions, each followed by a space, then its source
--     function:<lower-case name>   "<SHA1 of the source> <flags> <library> <name>", and " <description>" if it has one
--
-- FUNCTION runs in a trial like a script (effects.c), so the log receives only SET and DEL commands, and applying it
-- runs no library code. A node compiles a library when it first calls one of its functions.
local server = ... -- The server's C functions (functions.c). The ones that C code calls are added to it.
local FLAGS = {'no-writes', 'allow-oom', 'allow-stale', 'no-cluster', 'allow-cross-slot-keys'} -- As in effects.h.
local FLAG_BITS = {}
for i, name in ipairs(FLAGS) do FLAG_BITS[name] = 2 ^ (i - 1) end
local compiled = {} -- Libraries by name.

-- Returns `value`, or raises the formatted message if it is false or nil.
local function check(value, ...) return value or error(string.format(...), 0) end

local function check_name(name)
    check(name:find('^[%w_]+$'), 'Library names can only contain letters, numbers, or underscores(_) and must be '
          .. 'at least one character long')
    return name
end

-- Headers --

-- Returns the words of the first line without their quotes, and the rest. That starts with the newline, so that line
-- numbers do not change.
local function split_header(source, if_unterminated, if_invalid)
    local line, body = source:match('^([^\n%z]*)(\n.*)')
    local words, word, quote = {}, nil, nil
    for byte in (check(line, if_unterminated) .. ' '):gmatch('.') do
        -- Quotes group bytes into one word. The space that was added to the line ends its last word.
        if byte == quote then
            quote = nil
        elseif quote or not byte:find('[ \t\r"\']') then
            word = (word or '') .. byte
        elseif byte:find('["\']') then
            word, quote = word or '', byte
        else
            words[#words + 1], word = word, nil
        end
    end
    check(not quote, if_invalid)
    return words, body
end

-- Returns the compiled script, and the flags of its header if it has one.
function server.compile_script(source)
    local flags, words
    if source:sub(1, 2) == '#!' then
        flags, words, source = 0, split_header(source, 'Invalid script shebang', 'Invalid engine in script shebang')
        check(words[1] == '#!lua', 'Unexpected engine in script shebang: %s', words[1])
        for i = 2, #words do
            local list = check(words[i]:match('^flags=(.*)'), 'Unknown lua shebang option: %s', words[i])
            for name in (list == '' and '' or list .. ','):gmatch('([^,]*),') do
                flags = bit.bor(flags, check(FLAG_BITS[name], 'Unexpected flag in script shebang: %s', name))
            end
        end
    end
    local script, problem = loadstring(source, '@user_script')
    return check(script, 'Error compiling script (new function): %s', problem), flags
end

-- Returns the library's name and its code.
local function parse_library_header(source)
    check(source:sub(1, 2) == '#!', 'Missing library metadata')
    local words, body = split_header(source, 'Invalid library metadata', 'Invalid library metadata')
    local name
    for i = 2, #words do
        check(words[i]:sub(1, 5):lower() == 'name=', 'Invalid metadata value given: %s', words[i])
        check(not name, 'Invalid metadata value, name argument was given multiple times')
        name = words[i]:sub(6)
    end
    check_name(check(name, 'Library name was not given'))
    check(words[1]:lower() == '#!lua', "Engine '%s' not found", words[1]:sub(3))
    return name, body
end

-- Running a library's code --

local ARGUMENT_TYPES = {function_name = 'string', callback = 'function', description = 'string', flags = 'table'}
local function as_text(value) return type(value) == 'number' and tostring(value) or value end

local function read_flags(names)
    local flags = 0
    for _, name in ipairs(names) do
        flags = bit.bor(flags, check(FLAG_BITS[tostring(name):lower()], 'unknown flag given'))
    end
    return flags
end

-- Returns the arguments of redis.register_function by name.
local function read_registration(...)
    local count, first, second = select('#', ...), as_text((...)), select(2, ...)
    if count ~= 1 then
        check(count == 2, 'wrong number of arguments to redis.register_function')
        check(type(first) == 'string', 'first argument to redis.register_function must be a string')
        check(type(second) == 'function', 'second argument to redis.register_function must be a function')
        return {function_name = first, callback = second, flags = 0}
    end
    check(type(first) == 'table', 'calling redis.register_function with a single argument is only applicable to '
          .. 'Lua table (representing named arguments).')
    local f = {flags = 0}
    for key, value in next, first do
        check(type(key) == 'string', 'named argument key given to redis.register_function is not a string')
        key, value = key:lower(), as_text(value)
        local expected = check(ARGUMENT_TYPES[key], 'unknown argument given to redis.register_function')
        check(type(value) == expected, key == 'flags'
              and 'flags argument to redis.register_function must be a table representing function flags'
              or '%s argument given to redis.register_function must be a %s', key, expected)
        f[key] = key == 'flags' and read_flags(value) or value
    end
    check(f.function_name, 'redis.register_function must get a function name argument')
    check(f.callback, 'redis.register_function must get a callback argument')
    return f
end

-- Returns a library's functions by lower-case name. As in Redis, its code sees only a small `redis` table while it
-- loads. It cannot read keys, the time or random numbers, so it registers the same functions on every node.
local function run_library(body, is_timed)
    local functions, api, is_loading = {}, {}, true
    for name, value in pairs(redis) do
        if name == 'log' or name:find('^LOG_') or name:find('^REDIS_') then api[name] = value end
    end
    function api.register_function(...)
        check(is_loading, 'redis.register_function can only be called on FUNCTION LOAD command')
        local f = read_registration(...)
        local key = check_name(f.function_name):lower()
        check(not functions[key], 'Function already exists in the library')
        functions[key] = f
    end
    local environment, meta = server.read_only({redis = server.read_only(api, true)}, true)
    local code, problem = loadstring(body, '@user_function')
    problem = server.run_library(setfenv(check(code, 'Error compiling function: %s', problem), environment), is_timed)
    check(not problem, 'Error registering functions: %s', problem)
    check(next(functions), 'No functions registered')
    meta.__index, is_loading = server.globals, false -- The functions have inherited the environment.
    return functions
end

-- The store --

local function read_function(key)
    local record = server.get('function:' .. key) or ''
    local digest, flags, library, name, rest = record:match('^(%S+) (%d+) (%S+) (%S+)(.*)')
    return digest and {digest = digest, flags = tonumber(flags), library = library, name = name,
                       description = rest:match('^ (.*)')}
end

-- Returns the source of a library, or nil, and the keys of its functions.
local function read_library(name)
    local list, source = (server.get('library:' .. name) or ''):match('^([^#]*)(#.*)')
    local keys = {}
    for key in (list or ''):gmatch('%S+') do keys[#keys + 1] = key end
    return source, keys
end

local function sorted_libraries()
    local names = {}
    for _, key in ipairs(server.keys()) do names[#names + 1] = key:match('^library:(.*)') end
    table.sort(names)
    return names
end

-- Deletes a library with its functions. Returns its source, or nil if it did not exist.
local function delete_library(name)
    local source, keys = read_library(name)
    for _, key in ipairs(keys) do server.store('function:' .. key) end
    server.store('library:' .. name)
    compiled[name] = nil
    return source
end

local function delete_all() for _, name in ipairs(sorted_libraries()) do delete_library(name) end end

-- Writes the records of a library and of its functions (see the top of this file), and caches its compiled functions.
local function store_library(name, source, functions)
    local digest, keys = redis.sha1hex(source), {}
    for key, f in pairs(functions) do
        server.store('function:' .. key, table.concat({digest, f.flags, name, f.function_name, f.description}, ' '))
        keys[#keys + 1] = key
    end
    table.sort(keys)
    server.store('library:' .. name, table.concat(keys, ' ') .. ' ' .. source)
    compiled[name] = {digest = digest, functions = functions}
end

-- Checks all libraries before the first write, and returns the first one's name. `exists` formats an error.
local function install(sources, policy, exists)
    local names, staged, seen = {}, {}, {}
    for i, source in ipairs(sources) do
        local name, body = parse_library_header(source)
        check(not staged[name] and not (policy == 'append' and read_library(name)), exists, name)
        names[i], staged[name] = name, run_library(body, true)
    end
    -- A function's name must be unique, unless its old library is being replaced.
    for _, name in ipairs(names) do
        for key, f in pairs(staged[name]) do
            local old = policy ~= 'flush' and read_function(key)
            check(not seen[key] and (not old or staged[old.library]), 'Function %s already exists', f.function_name)
            seen[key] = true
        end
    end
    if policy == 'flush' then delete_all() end
    for _, name in ipairs(names) do delete_library(name) end
    for i, name in ipairs(names) do store_library(name, sources[i], staged[name]) end
    return names[1]
end

-- Commands. Each subcommand of FUNCTION receives all words of the request. --

local subcommands, put, put_header = {}, server.put, server.put_header
local OK = {ok = 'OK'}

local function check_at_most(args, count)
    check(#args <= count, "unknown subcommand or wrong number of arguments for '%s'. Try FUNCTION HELP.",
          args[2]:sub(1, 128))
end

function subcommands.load(args)
    for i = 3, #args - 1 do check(args[i]:lower() == 'replace', 'Unknown option given: %s', args[i]:sub(1, 128)) end
    put(install({args[#args]}, #args > 3 and 'replace' or 'append', "Library '%s' already exists"))
end

function subcommands.restore(args)
    check_at_most(args, 4)
    local policy = (args[4] or 'append'):lower()
    check(policy == 'append' or policy == 'replace' or policy == 'flush',
          'Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.')
    install(server.parse_dump(args[3]), policy, 'Library %s already exists')
    put(OK)
end

function subcommands.delete(args) put(check(delete_library(args[3]), 'Library not found') and OK) end

function subcommands.flush(args)
    check_at_most(args, 3)
    check((args[3] or 'sync'):lower():find('^a?sync$'), 'FUNCTION FLUSH only supports SYNC|ASYNC option')
    delete_all()
    put(OK)
end

function subcommands.dump()
    local sources = {}
    for i, name in ipairs(sorted_libraries()) do sources[i] = read_library(name) end
    server.put_dump(sources)
end

-- Writes one function's entry of FUNCTION LIST. '%' starts a RESP3 map, and '~' a set.
local function put_function(f)
    local flags = {}
    for _, name in ipairs(FLAGS) do
        if bit.band(f.flags, FLAG_BITS[name]) ~= 0 then flags[#flags + 1] = {ok = name} end
    end
    put_header('%', 3)
    put('name', f.name, 'description', f.description, 'flags')
    put_header('~', #flags)
    put(unpack(flags))
end

-- Implements FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]. '*' starts a RESP3 array, and '%' a map.
function subcommands.list(args)
    local i, names, pattern, with_code = 3, {}, nil, false
    while args[i] do
        if not with_code and args[i]:lower() == 'withcode' then
            with_code, i = true, i + 1
        else
            check(not pattern and args[i]:lower() == 'libraryname', 'Unknown argument %s', args[i]:sub(1, 128))
            pattern, i = check(args[i + 1], 'library name argument was not given'), i + 2
        end
    end
    for _, name in ipairs(sorted_libraries()) do
        if server.glob(pattern or '*', name) then names[#names + 1] = name end
    end
    put_header('*', #names)
    for _, name in ipairs(names) do
        local source, keys = read_library(name)
        put_header('%', with_code and 4 or 3)
        put('library_name', name, 'engine', 'LUA', 'functions')
        put_header('*', #keys)
        for _, key in ipairs(keys) do put_function(read_function(key) or {name = key, flags = 0}) end
        if with_code then put('library_code', source) end
    end
end

function server.run_subcommand(args) subcommands[args[2]:lower()](args) end

-- Returns the name, the flags and the callback of a function. The cache is validated by digest, because a key's version
-- differs between shards, and is reused after a rollback.
function server.find_function(name)
    local f = check(read_function(name:lower()), 'Function not found')
    if not compiled[f.library] or compiled[f.library].digest ~= f.digest then
        local source = check(read_library(f.library), 'Library not found')
        local _, body = parse_library_header(source)
        compiled[f.library] = {digest = redis.sha1hex(source), functions = run_library(body, false)}
    end
    return f.name, f.flags, check(compiled[f.library].functions[name:lower()], 'Function not found').callback
end
