"""Celery tasks that record each of their runs in the file RUNS. Expects REDIS_URL. Run with a count, this file enqueues jobs."""

import os
import sys

import celery

URL = os.environ["REDIS_URL"]
app = celery.Celery(broker=URL)
app.conf.broker_transport_options = {"global_keyprefix": os.environ.get("TAG", "")}


@app.task(name="record")
def record(number: int) -> int:
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number}\n")
    return number


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


if __name__ == "__main__":
    for number in range(int(sys.argv[1])):
        record.delay(number)
