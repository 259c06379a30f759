"""A dramatiq actor that records each of its runs in the file RUNS. Expects REDIS_URL. Run with a count, this file enqueues jobs."""

import os
import sys

import dramatiq
from dramatiq.brokers.redis import RedisBroker

dramatiq.set_broker(RedisBroker(url=os.environ["REDIS_URL"], namespace=os.environ.get("TAG", "dramatiq")))


@dramatiq.actor
def record(number: int) -> None:
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number}\n")


if __name__ == "__main__":
    for number in range(int(sys.argv[1])):
        record.send(number)
