-- Builds the global names of a script from Lua's libraries and the node's functions: those of Redis, and no others.
-- Returns a function that creates the globals of one run.
local names, internals = ...

local error, pcall, rawget, select, type = error, pcall, rawget, select, type
local describe, check_pattern, arguments_max = internals.describe, internals.check_pattern, internals.arguments_max

-- An error of a node's function is userdata. Scripts expect a string with the position of their call.
local function results(is_done, ...)
    if not is_done then error(describe((...)), 3) end
    return ...
end

local function guarded(native)
    return function(...)
        if select("#", ...) > arguments_max then
            error("too many arguments: the limit is " .. arguments_max, 2)
        end
        return results(pcall(native, ...))
    end
end

local redis = names.redis
local ask = redis.ask
redis.ask = nil
for _, library in names do
    for name, native in library do
        if type(native) == "function" then library[name] = guarded(native) end
    end
end
math.random, math.randomseed = guarded(internals.random), guarded(internals.randomseed)
ask, check_pattern = guarded(ask), guarded(check_pattern)

function redis.call(...)
    local failed, reply = ask(...)
    if failed then error(reply, 0) end
    return reply
end

function redis.pcall(...)
    local _, reply = ask(...)
    return reply
end

-- One step of a search runs in C and cannot be interrupted, so its work is checked first.
for _, name in { "find", "gmatch", "gsub", "match" } do
    local search = string[name]
    string[name] = function(text, pattern, ...)
        if type(text) == "string" and type(pattern) == "string" and #text * #pattern > 2 ^ 20 then
            check_pattern(text, pattern, name == "find", name == "find" and select(2, ...) and true or false)
        end
        return search(text, pattern, ...)
    end
end
string.split = nil

-- Only a Lua function can be interrupted, so these must not call a C function directly for each element.
local function interruptible(callback)
    if type(callback) ~= "function" then return callback end
    return function(first, second) return callback(first, second) end
end

local sort, foreach, foreachi = table.sort, table.foreach, table.foreachi

function table.sort(list, precedes)
    return sort(list, interruptible(precedes) or function(one, other) return one < other end)
end

function table.foreach(list, visit) return foreach(list, interruptible(visit)) end

function table.foreachi(list, visit) return foreachi(list, interruptible(visit)) end

-- Luau unpacks up to a million values. Scripts such as dramatiq's probe for the limit of Redis, and size their calls by it.
local luau_unpack, rawlen, tonumber = unpack, rawlen, tonumber

function names.unpack(list, first, last)
    if type(list) == "table" and (tonumber(last) or rawlen(list)) - (tonumber(first) or 1) + 1 >= arguments_max then
        error("too many results to unpack", 2)
    end
    return luau_unpack(list, first, last)
end
table.unpack = names.unpack

local clone, freeze = table.clone, table.freeze
for _, name in { "move", "create", "find", "clone", "freeze", "isfrozen" } do
    table[name] = nil
end

for _, name in {
    "assert", "coroutine", "error", "getmetatable", "ipairs", "math", "next", "pairs", "pcall", "rawequal", "rawget", "rawset",
    "select", "setmetatable", "string", "table", "tonumber", "tostring", "type", "xpcall", "_VERSION",
} do
    names[name] = getfenv()[name]
end

-- As in Redis, pcall returns the text of a command's error, not its table.
local function unwrapped(is_done, ...)
    local reply = ...
    if not is_done and type(reply) == "table" and rawget(reply, "err") then return false, rawget(reply, "err") end
    return is_done, ...
end
function names.pcall(...) return unwrapped(pcall(...)) end

-- Later scripts, of any user, share everything that a script can reach apart from its table of globals.
for _, library in names do
    if type(library) == "table" then freeze(library) end
end
freeze(getmetatable(""))

local guards = freeze({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
    __newindex = function(_, name)
        error("Attempt to modify a readonly table: global variable '" .. tostring(name) .. "'", 2)
    end,
})

return function(keys, arguments)
    local globals = clone(names)
    globals.KEYS, globals.ARGV, globals._G = keys, arguments, globals
    return setmetatable(globals, guards)
end
