"""A worker that takes jobs with BLMOVE and LREM, and records them in the file RUNS. Expects REDIS_URL. Run with a count, it enqueues jobs.

Like most workers, it reconnects after a lost connection, and exits at an error reply.
"""

import os
import sys
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

client = redis.Redis.from_url(os.environ["REDIS_URL"], retry=Retry(NoBackoff(), 0))
prefix = os.environ.get("TAG", "blmove")
jobs, taken = f"{prefix}:jobs", f"{prefix}:taken:{os.getpid()}"

if sys.argv[1:]:
    client.lpush(jobs, *range(int(sys.argv[1])))
    sys.exit()

while True:
    try:
        if job := client.blmove(jobs, taken, 2, "RIGHT", "LEFT"):
            with open(os.environ["RUNS"], "a") as runs:
                runs.write(f"{int(job)}\n")
            client.lrem(taken, 1, job)
    except redis.ConnectionError:
        time.sleep(0.2)
