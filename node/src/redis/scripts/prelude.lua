-- Makes the names that scripts know, of Lua's own and of what the door gives: as in Redis, and no others.
local redis, names, keys, arguments, seed = ...

local ask, error, type, tostring = redis.ask, error, type, tostring
redis.ask = nil

function redis.call(...)
    local failed, reply = ask(...)
    if failed then error(reply, 0) end
    return reply
end

function redis.pcall(...)
    local _, reply = ask(...)
    return reply
end

-- These two run in C without asking whether they may go on: as long as texts are long.
local find, sort = string.find, table.sort

function string.find(text, pattern, ...)
    if #tostring(text) * #tostring(pattern) > 2 ^ 32 then
        error("the texts are too long to search one in the other", 2)
    end
    return find(text, pattern, ...)
end

function table.sort(list, precedes)
    return sort(list, precedes or function(one, other) return one < other end)
end

for _, name in { "move", "create", "find", "clone", "freeze", "isfrozen" } do
    table[name] = nil
end

for _, name in {
    "assert", "coroutine", "error", "getmetatable", "ipairs", "math", "next", "pairs", "pcall", "rawequal", "rawget", "rawset",
    "select", "setmetatable", "string", "table", "tonumber", "tostring", "type", "unpack", "xpcall", "_VERSION",
} do
    names[name] = getfenv()[name]
end

-- An error of a command is told as its text.
local pcall, rawget = pcall, rawget
local function told(is_done, reply, ...)
    if not is_done and type(reply) == "table" and rawget(reply, "err") then return false, rawget(reply, "err") end
    return is_done, reply, ...
end
function names.pcall(...) return told(pcall(...)) end

names.redis, names.KEYS, names.ARGV, names._G = redis, keys, arguments, names
math.randomseed(seed)

return setmetatable(names, {
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
    __newindex = function(_, name)
        error("Attempt to modify a readonly table: global variable '" .. tostring(name) .. "'", 2)
    end,
})
