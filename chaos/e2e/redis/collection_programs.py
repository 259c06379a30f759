"""Runs libraries that use sets, sorted sets or lists on a sync keyspace, and checks their effects.

usage: collection_programs.py FOLDER
"""

import asyncio
import os
import queue
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import arq
import django
import dramatiq
import huey
import limits
import redis
from apscheduler.jobstores.redis import RedisJobStore
from apscheduler.schedulers.background import BackgroundScheduler
from channels_redis.core import RedisChannelLayer
from django.conf import settings
from dramatiq.brokers.redis import RedisBroker

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "conformance"))
from cluster import REDIS_PORT, Cluster, Topology, wait_until  # noqa: E402

JOBS = range(10)
finished: queue.Queue[int] = queue.Queue()


def record(number: int) -> None:
    finished.put(number)


def expect_each_job_once() -> None:
    assert sorted(finished.get(timeout=60) for _ in JOBS) == list(JOBS)
    assert finished.empty()


def dramatiq_jobs(url: str) -> None:
    broker = RedisBroker(url=url, middleware=[], maintenance_chance=1_000_000)
    actor = dramatiq.actor(record, broker=broker)
    worker = dramatiq.Worker(broker, worker_threads=2, worker_timeout=100)
    worker.start()
    try:
        for number in JOBS:
            actor.send_with_options(args=(number,), delay=100 if number % 2 else None)
        expect_each_job_once()
        broker.join(actor.queue_name, timeout=60_000)
    finally:
        worker.stop()


def dramatiq_backlog(url: str) -> None:
    """dramatiq fetches a backlog with one script, which pops the messages one by one."""
    broker = RedisBroker(url=url, middleware=[], namespace="backlog")
    client, ids = redis.Redis.from_url(url), [str(number) for number in range(300)]
    client.hset("backlog:default.msgs", mapping={name: name for name in ids})
    client.rpush("backlog:default", *ids)
    fetched: list[bytes] = []

    def fetch() -> bool:
        try:
            fetched.extend(broker.do_fetch("default", 250))
        except redis.ResponseError as error:
            # A busy machine can miss the deadline of a command. The script then has no effect.
            assert "nothing was done" in str(error), error
        return len(fetched) >= len(ids)

    wait_until(fetch, "the backlog to be fetched", 90)
    assert [name.decode() for name in fetched] == ids
    assert client.llen("backlog:default") == 0


def huey_jobs(url: str) -> None:
    for kind in (huey.RedisHuey, huey.PriorityRedisHuey):
        tasks = kind(kind.__name__, url=url)
        task = tasks.task()(record)
        for number in JOBS:
            tasks.add_schedule(task.s(number))
        for due in tasks.read_schedule():
            tasks.enqueue(due)
        for _ in JOBS:
            tasks.execute(tasks.dequeue())
        expect_each_job_once()
        assert (tasks.pending_count(), tasks.scheduled_count()) == (0, 0)


async def arq_jobs(url: str) -> None:
    async def job(_: object, number: int) -> int:
        record(number)
        return number

    pool = await arq.create_pool(arq.connections.RedisSettings.from_dsn(url))
    jobs = [await pool.enqueue_job("job", number) for number in JOBS]
    worker = arq.Worker([arq.func(job, name="job")], redis_pool=pool, burst=True, poll_delay=0.05, handle_signals=False)
    await worker.main()
    assert [await job.result(30) for job in jobs if job] == list(JOBS)
    expect_each_job_once()
    await pool.aclose()


def apscheduler_jobs(url: str) -> None:
    store = RedisJobStore(connection_pool=redis.ConnectionPool.from_url(url))
    scheduler = BackgroundScheduler(jobstores={"default": store}, timezone="UTC")
    scheduler.start(paused=True)
    for number in JOBS:
        scheduler.add_job(record, args=[number], misfire_grace_time=None)
    assert len(store.get_all_jobs()) == len(JOBS)
    scheduler.resume()
    expect_each_job_once()
    scheduler.shutdown()
    assert store.get_all_jobs() == []


def cacheops_invalidation(url: str) -> None:
    settings.configure(
        INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        CACHEOPS_REDIS=url,
        CACHEOPS={"auth.group": {"ops": "all", "timeout": 600}},
    )
    django.setup()
    from django.contrib.auth.models import Group
    from django.core.management import call_command

    call_command("migrate", verbosity=0)
    group = Group.objects.create(name="first")
    assert Group.objects.get(pk=group.pk).name == "first"
    Group.objects.update(name="unnoticed")
    assert Group.objects.get(pk=group.pk).name == "first", "the query is cached"
    group.name = "second"
    group.save()
    assert Group.objects.get(pk=group.pk).name == "second"


def limits_moving_window(url: str) -> None:
    limiter = limits.strategies.MovingWindowRateLimiter(limits.storage.RedisStorage(url))
    limit = limits.parse("3/hour")
    assert [limiter.hit(limit, "ann") for _ in range(5)] == [True] * 3 + [False] * 2
    assert limiter.get_window_stats(limit, "ann").remaining == 0


async def channel_groups(url: str) -> None:
    receiver, sender = (RedisChannelLayer(hosts=[url]) for _ in range(2))
    channel = await receiver.new_channel()
    await receiver.group_add("room", channel)
    waiting = asyncio.create_task(receiver.receive(channel))
    await sender.group_send("room", {"type": "hello"})
    assert await asyncio.wait_for(waiting, 30) == {"type": "hello"}
    await asyncio.gather(receiver.flush(), sender.flush())


def php(part: str) -> Callable[[str], object]:
    return lambda url: subprocess.run(["php", HERE / "collections.php", url, part], check=True, timeout=120)


PROGRAMS: dict[str, Callable[[str], object]] = {
    "dramatiq": dramatiq_jobs,
    "dramatiq with a backlog": dramatiq_backlog,
    "huey": huey_jobs,
    "arq": lambda url: asyncio.run(arq_jobs(url)),
    "APScheduler": apscheduler_jobs,
    "Laravel's queue": php("laravel-queue"),
    "Laravel's cache tags": php("laravel-tags"),
    "Symfony's cache tags": php("symfony-tags"),
    "Symfony's lock": php("symfony-lock"),
    "limits (moving window)": limits_moving_window,
    "Django Channels": lambda url: asyncio.run(channel_groups(url)),
    "django-cacheops": cacheops_invalidation,
}

directory = Path(sys.argv[1]) / "collection-programs"
directory.mkdir()
for name in [name for name in os.environ if name.startswith("KV_")]:
    del os.environ[name]
with Cluster(Topology("three zones", ("us-east", "eu-west", "ap-south"), 1), directory, ["jobs"]) as cluster:
    cluster.kv("keyspace", "create", "jobs", "--mode", "sync")
    cluster.wait_until_healthy()
    for name, program in PROGRAMS.items():
        program(f"redis://{cluster.nodes[0].host}:{REDIS_PORT}/0")
        print(f"runs: {name}", flush=True)
