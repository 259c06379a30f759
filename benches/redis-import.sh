#!/usr/bin/env bash
# Fills a Redis with keys of all types, imports it into the three zones of a demo, and verifies the copy. Prints the time and the peak
# memory of `kv` for both steps.
#
#     benches/redis-import.sh BIN_DIR [KEYS]
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export PATH="${1:?usage: redis-import.sh BIN_DIR [KEYS]}:$PATH"
keys=${2:-1000000}
deploy/prerequisites.sh redis-server time

source chaos/e2e/own-demo.sh
end_others() {
    if [[ -f $work/redis.pid ]]; then kill "$(<"$work/redis.pid")"; fi
}

redis-server --port 0 --unixsocket "$work/redis.sock" --save '' --dir "$work" --pidfile "$work/redis.pid" --daemonize yes >/dev/null
# shellcheck disable=SC2119
start_demo
# Of ten keys, six are strings of 100 bytes, and one each is a hash, a set, a sorted set and a list of five members. Every third key
# has a TTL. One more key of each collection type has a tenth as many members as there are keys.
redis-cli -s "$work/redis.sock" eval "
    local keys, commands = tonumber(ARGV[1]), {'hset', 'sadd', 'zadd', 'rpush'}
    local function fill(command, key, members)
        for i = 1, members do
            if command == 'hset' or command == 'zadd' then redis.call(command, key, i, 'member' .. i)
            else redis.call(command, key, 'member' .. i) end
        end
    end
    for i = 1, keys - #commands do
        local key, command = 'key:' .. i, commands[i % 10]
        if command then fill(command, key, 5) else redis.call('set', key, string.rep(redis.sha1hex(key), 3):sub(1, 100)) end
        if i % 3 == 0 then redis.call('expire', key, 86400) end
    end
    for _, command in ipairs(commands) do fill(command, 'large:' .. command, keys / 10) end
    return redis.call('dbsize')" 0 "$keys"

measure() {
    /usr/bin/time --format '%e s, peak memory %M KiB' kv import "redis+unix://$work/redis.sock" "$@"
}
measure --resume-file "$work/progress"
measure --verify-only
