"""Celery tasks that record each of their runs. Expects REDIS_URL."""

import os

import celery
import redis

URL = os.environ["REDIS_URL"]
app = celery.Celery(broker=URL, backend=URL)


@app.task(name="record")
def record(number: int) -> int:
    redis.Redis.from_url(URL).hincrby("runs:celery", str(number), 1)
    return number


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)
