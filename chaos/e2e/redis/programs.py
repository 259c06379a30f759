"""The programs that docs/guides/redis.md says run, each as its users call it. usage: programs.py HOST PORT

Each is judged by what it has brought about: some take a refusal for a success.
"""

import asyncio
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import celery
import dogpile.cache
import flask
import flask_caching
import flask_session
import limits
import redis
import socketio
import throttled
from celery.contrib.testing.worker import start_worker
from channels_redis.pubsub import RedisPubSubChannelLayer
from django.conf import settings
from django.core.cache import caches

HERE = Path(__file__).parent
HOST, PORT = sys.argv[1:3]
URL = f"redis://{HOST}:{PORT}/0"
CLIENT = redis.Redis.from_url(URL)
BACKENDS = {"default": "django.core.cache.backends.redis.RedisCache", "django-redis": "django_redis.cache.RedisCache"}
settings.configure(CACHES={name: {"BACKEND": backend, "LOCATION": URL} for name, backend in BACKENDS.items()})


def at_once(count: int, work: Callable[[], object]) -> list[object]:
    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(lambda _: work(), range(count)))


def run(interpreter: str, file: str, *arguments: str) -> str:
    return subprocess.run([interpreter, HERE / file, HOST, PORT, *arguments], check=True, stdout=subprocess.PIPE, text=True, timeout=120).stdout


def django_cache(name: str = "default") -> None:
    cache = caches[name]
    cache.clear()
    assert cache.get("user") is None
    cache.set("user", {"name": "anna"}, 30)
    assert cache.get("user") == {"name": "anna"}
    assert not cache.add("user", 2) and cache.add("hits", 5, 10)
    assert cache.incr("hits") == 6 and cache.decr("hits", 2) == 4
    assert not cache.set_many({"one": 1, "two": "x"}, 60)
    assert cache.get_many(["one", "two", "three"]) == {"one": 1, "two": "x"}
    assert cache.touch("user", 100) and not cache.touch("nobody", 100)
    assert cache.delete("user") and not cache.delete("user")
    assert cache.get_or_set("made", lambda: 7, 10) == 7 and cache.has_key("made")
    try:
        cache.incr("nobody")
    except ValueError:
        pass
    else:
        raise AssertionError("nothing was added to")
    cache.clear()
    assert cache.get("made") is None


def django_redis() -> None:
    django_cache("django-redis")
    cache = caches["django-redis"]
    cache.set("hits", 0)
    at_once(20, lambda: cache.incr("hits"))
    assert cache.get("hits") == 20


def redis_lock() -> None:
    def add() -> None:
        with CLIENT.lock("lock", timeout=60, sleep=0.02) as lock:
            CLIENT.set("sum", int(CLIENT.get("sum") or 0) + 1)
            lock.extend(5)

    at_once(8, add)
    assert CLIENT.get("sum") == b"8" and not CLIENT.exists("lock")


def redis_messages() -> None:
    for protocol in (2, 3):
        with redis.Redis.from_url(URL, protocol=protocol).pubsub() as listener:
            listener.psubscribe("news.*")
            assert listener.get_message(timeout=30)["type"] == "psubscribe"
            CLIENT.publish("news.eu", b"\xff")
            assert listener.get_message(timeout=30)["data"] == b"\xff"


def celery_results() -> None:
    app = celery.Celery(broker="memory://", backend=URL, broker_transport_options={"polling_interval": 0.05})

    @app.task(name="double")
    def double(number: int) -> int:
        return 2 * number

    with start_worker(app, perform_ping_check=False):
        assert [double.delay(number).get(timeout=30) for number in range(5)] == [0, 2, 4, 6, 8]


def limits_windows() -> None:
    storage, limit = limits.storage.storage_from_string(URL), limits.parse("5/hour")
    for strategy in (limits.strategies.FixedWindowRateLimiter, limits.strategies.SlidingWindowCounterRateLimiter):
        assert at_once(20, lambda: strategy(storage).hit(limit, strategy.__name__)).count(True) == 5


def throttled_gcra() -> None:
    limiter = throttled.Throttled(using="gcra", quota=throttled.per_hour(5), store=throttled.RedisStore(server=URL))
    assert at_once(20, lambda: limiter.limit("login").limited).count(False) == 5


def dogpile_cache() -> None:
    arguments = {"url": URL, "distributed_lock": True, "thread_local_lock": False}
    region = dogpile.cache.make_region().configure("dogpile.cache.redis", arguments=arguments)
    assert len(set(at_once(8, lambda: region.get_or_create("made", time.monotonic_ns)))) == 1


def flask_cache() -> None:
    cache = flask_caching.Cache(flask.Flask("shop"), config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": URL})
    assert cache.add("page", "text") and not cache.add("page", "other") and cache.get("page") == "text"
    assert cache.clear() and cache.get("page") is None


def flask_sessions() -> None:
    app = flask.Flask("shop")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=CLIENT)
    flask_session.Session(app)

    @app.get("/")
    def visit() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    browser = app.test_client()
    assert [browser.get("/").text for _ in range(3)] == ["1", "2", "3"] and CLIENT.dbsize() == 1


def wait_for_subscriber(pattern: str) -> None:
    until = time.monotonic() + 30
    while not CLIENT.pubsub_channels(pattern):
        assert time.monotonic() < until, f"nobody listens to {pattern}"


async def django_channels() -> None:
    one, other = (RedisPubSubChannelLayer(hosts=[URL]) for _ in range(2))
    channel = await one.new_channel()
    await one.group_add("room", channel)
    await asyncio.to_thread(wait_for_subscriber, "*room")
    await other.group_send("room", {"type": "hello"})
    assert await asyncio.wait_for(one.receive(channel), 30) == {"type": "hello"}
    await asyncio.gather(one.flush(), other.flush())


def socket_io() -> None:
    heard: queue.Queue[bytes] = queue.Queue()
    threading.Thread(target=lambda: heard.put(next(socketio.RedisManager(URL)._listen())), daemon=True).start()
    wait_for_subscriber("socketio")
    socketio.RedisManager(URL, write_only=True).emit("greeting", "hello")
    assert b"hello" in heard.get(timeout=30)


def laravel_limiter() -> None:
    assert [run("php", "laravel.php", "limiter") for _ in range(5)] == ["in"] * 3 + ["out"] * 2


def php_sessions() -> None:
    assert set(at_once(8, lambda: run("php", "session.php"))) == set("12345678")


PROGRAMS: dict[str, Callable[[], object]] = {
    "Django's cache": django_cache,
    "django-redis": django_redis,
    "Flask-Caching": flask_cache,
    "dogpile.cache": dogpile_cache,
    "Laravel's cache": lambda: run("php", "laravel.php", "cache"),
    "Rails' cache": lambda: run("ruby", "rails.rb"),
    "Flask-Session": flask_sessions,
    "PHP's locked sessions": php_sessions,
    "redis-py's `Lock`": redis_lock,
    "Laravel's `Cache::lock`": lambda: run("php", "laravel.php", "lock"),
    "Laravel's `RateLimiter`": laravel_limiter,
    "limits (fixed and sliding windows)": limits_windows,
    "throttled-py (GCRA)": throttled_gcra,
    "Celery's results": celery_results,
    "Django Channels (`RedisPubSubChannelLayer`)": lambda: asyncio.run(django_channels()),
    "python-socketio": socket_io,
    "redis-py's `PubSub`": redis_messages,
}


def promised() -> set[str]:
    """The names in the first table of the page."""
    table = (HERE / "../../../docs/guides/redis.md").read_text().split("|---|---|\n")[1].split("\n\n")[0]
    return {name.strip() for row in table.splitlines() for name in row.split("|")[2].split(",")}


assert promised() == set(PROGRAMS), f"docs/guides/redis.md and this list differ in {promised() ^ set(PROGRAMS)}"
for name, program in PROGRAMS.items():
    CLIENT.flushdb()
    program()
    print(f"runs: {name}", flush=True)
CLIENT.flushdb()
