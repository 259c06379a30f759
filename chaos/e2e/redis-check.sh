#!/usr/bin/env bash
# Holds the door for clients of Redis against Redis itself, and tries it with the programs that docs/guides/redis.md names; on
# three zones of its own, one of which is cut off meanwhile. Expects kv and kv-node in BIN_DIR.
# PART=queues runs only the job queues across zones, and PART=clients everything else.
# PART=protocol is PART=clients without the libraries of other projects, which take minutes to install and run.
# PART=rates only measures the throughput of the job queues.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."

export PATH="${1:?usage: redis-check.sh BIN_DIR}:$PATH"
part=${PART:-all}
[[ $part =~ ^(all|clients|protocol|queues|rates)$ ]] || { echo "PART must be all, clients, protocol, queues or rates" >&2; exit 2; }
deploy/prerequisites.sh redis-server openssl
if [[ $part == protocol ]]; then
    tools=$(python/venv.sh redis-protocol 'redis>=8,<9' 'ruff>=0.6,<1')
else
    deploy/prerequisites.sh php-cli php-redis php-illuminate-cache php-illuminate-redis ruby ruby-redis ruby-activesupport \
        ruby-sidekiq php-illuminate-queue php-symfony-cache php-symfony-lock
    tools=$(python/venv.sh redis 'redis>=8,<9' 'django>=5.2,<7' 'django-redis>=6,<8' 'celery>=5.5,<6' 'limits>=5,<6' \
        'throttled-py>=3,<4' 'dogpile.cache>=1.3,<2' 'flask-session>=0.8,<1' 'flask-caching>=2,<3' 'channels-redis>=4,<5' \
        'python-socketio>=5,<6' 'ruff>=0.6,<1')
    # arq requires an older redis-py.
    queue_tools=$(python/venv.sh redis-collections 'arq>=0.26,<1' 'dramatiq[redis]>=1.17,<3' 'huey>=2.5,<4' 'apscheduler>=3.10,<4' \
        'django>=5.2,<7' 'django-cacheops>=7,<8' 'limits>=5,<6' 'channels-redis>=4,<5')
fi
"$tools/bin/ruff" check --no-cache --config python/pyproject.toml chaos/e2e/redis/lua.py

source chaos/e2e/own-demo.sh
end_others() {
    if [[ -f $work/redis.pid ]]; then kill "$(<"$work/redis.pid")"; fi
}

if [[ $part == rates ]]; then "$tools/bin/python" -B chaos/e2e/redis/queue_rates.py "$work" "$queue_tools/bin/python"; fi
if [[ $part =~ all|queues ]]; then "$tools/bin/python" -B chaos/e2e/redis/job_queues.py "$work" "$queue_tools/bin/python"; fi
if [[ $part =~ queues|rates ]]; then exit; fi

start_demo
redis-server --port 0 --unixsocket "$work/redis.sock" --save '' --dir "$work" --pidfile "$work/redis.pid" --daemonize yes >/dev/null
host=${KV_ENDPOINTS%%:*}

"$tools/bin/python" chaos/e2e/redis/same.py "$host" "$work/redis.sock" "${SEEDS:-60}"
"$tools/bin/python" chaos/e2e/redis/lua.py "$host" "$work/redis.sock"
if [[ $part != protocol ]]; then "$tools/bin/python" chaos/e2e/redis/programs.py "$host" 7403; fi
"$tools/bin/python" -B chaos/e2e/redis/hashes.py "$work"
"$tools/bin/python" -B chaos/e2e/redis/large_hashes.py "$work" "$work/redis.sock"
"$tools/bin/python" -B chaos/e2e/redis/members.py "$work" "$work/redis.sock"
"$tools/bin/python" -B chaos/e2e/redis/migration.py "$work"
if [[ $part != protocol ]]; then "$queue_tools/bin/python" -B chaos/e2e/redis/collection_programs.py "$work"; fi
"$tools/bin/python" -B chaos/e2e/redis/zones.py
for pipeline in 1 16; do
    redis-benchmark -h "$host" -p 7403 -t set,get,incr -n 5000 -P "$pipeline" --csv | tail -n +2 | grep -c '^"' | grep -qx 3
done
"$tools/bin/python" -B chaos/e2e/redis/pipelines.py "$work" "$work/redis.sock"
echo "redis: the same replies as Redis, and cut-off zones count on"
if [[ $part != protocol ]]; then echo "redis: the supported libraries run"; fi
