"""The loads of the tenants that share a cluster in incidents.py. Each runs in a process of its own."""

import asyncio
import itertools
import multiprocessing
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import redis
from cluster import CLIENT_PORT, REDIS_PORT

import meridian
from meridian import aio

PASSWORD = "a-long-password"
# The keyspace of each user.
KEYSPACES = {"shop": "orders", "batch": "logs"}


def connect(hosts, user, module=meridian):
    endpoints = [f"{host}:{CLIENT_PORT}" for host in hosts]
    return module.connect(*endpoints, keyspace=KEYSPACES[user], user=user, password=PASSWORD, timeout=10, stay_in_zone=True)


@contextmanager
def running(load, *arguments):
    process = multiprocessing.get_context("spawn").Process(target=load, args=arguments)
    process.start()
    try:
        yield
        assert process.is_alive(), f"the load {load.__name__} has failed"
    finally:
        process.kill()
        process.join()


def repeat(request, pause_s=0):
    """Keeps going through errors, as an application does in an incident."""
    for number in itertools.count():
        with suppress(meridian.MeridianError):
            request(number)
        time.sleep(pause_s)


def orders(hosts):
    client = connect(hosts, "shop")
    repeat(lambda number: client.put(f"order/{number % 500}", "paid"), 0.05)


def hot_key(hosts):
    client = connect(hosts, "shop")
    repeat(lambda _: client.get("banner", level="eventual"), 0.005)


def large_logs(hosts):
    client = connect(hosts, "batch")
    repeat(lambda number: client.put(f"log/{number % 1000}", os.urandom(50_000)), 0.05)


def grpc_flood(hosts):
    async def write(client):
        while True:
            with suppress(meridian.MeridianError):
                await client.put(f"line/{random.randrange(10_000)}", "x" * 100)

    async def main():
        client = await connect(hosts, "batch", aio)
        await asyncio.gather(*(write(client) for _ in range(256)))

    asyncio.run(main())


def redis_flood(hosts):
    def write(host):
        client = redis.Redis(host, REDIS_PORT, username="batch", password=PASSWORD)
        while True:
            pipeline = client.pipeline(transaction=False)
            for _ in range(64):
                pipeline.set(f"line/{random.randrange(10_000)}", "x" * 100)
            pipeline.execute(raise_on_error=False)

    with ThreadPoolExecutor(4 * len(hosts)) as pool:
        list(pool.map(write, 4 * hosts))
