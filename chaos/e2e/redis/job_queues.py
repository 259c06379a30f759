"""Runs Sidekiq and Celery workers in two zones on a sync keyspace, while the zone of its leaders is killed.

usage: job_queues.py FOLDER
"""

import importlib
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import celery
import redis

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "conformance"))
from cluster import REDIS_PORT, Cluster, Topology, wait_until  # noqa: E402

JOBS = 40
directory = Path(sys.argv[1]) / "job-queues"
directory.mkdir()
for name in [name for name in os.environ if name.startswith("KV_")]:
    del os.environ[name]


def start_worker(stack: ExitStack, command: list[str], url: str, name: str) -> None:
    log = stack.enter_context(open(directory / f"{name}.log", "w"))
    worker = subprocess.Popen(command, cwd=HERE, env={**os.environ, "REDIS_URL": url}, stdout=log, stderr=log)
    stack.callback(worker.wait)
    stack.callback(worker.kill)


# Celery runs a job again if its acknowledgment fails, so the nodes must retry a command for longer than a failover takes. The time
# stays below the 5 s after which Sidekiq's client resends a command.
SETTINGS = "redis_answer_ms = 4500"

with Cluster(Topology("three zones", ("us-east", "eu-west", "ap-south"), 1), directory, ["jobs"], SETTINGS) as cluster, ExitStack() as stack:
    cluster.kv("keyspace", "create", "jobs", "--mode", "sync", "--home", "ap-south")
    cluster.wait_until_healthy()
    urls = [f"redis://{node.host}:{REDIS_PORT}/0" for node in cluster.nodes[:2]]
    for zone, url in enumerate(urls):
        start_worker(stack, ["sidekiq", "-r", "./sidekiq_jobs.rb", "-c", "2"], url, f"sidekiq{zone}")
        worker = [sys.executable, "-B", "-m", "celery", "-A", "celery_jobs", "worker", "-P", "solo", "-n", f"worker{zone}"]
        start_worker(stack, [*worker, "--without-mingle"], url, f"celery{zone}")
    os.environ["REDIS_URL"] = urls[0]
    tasks, client = importlib.import_module("celery_jobs"), redis.Redis.from_url(urls[1])

    def runs() -> list[list[bytes]]:
        try:
            return [client.hvals(f"runs:{program}") for program in ("sidekiq", "celery")]
        except redis.ResponseError as error:
            assert str(error).startswith("UNAVAILABLE"), error
            return [[], []]

    def process(first: int) -> None:
        subprocess.run(["ruby", HERE / "sidekiq_jobs.rb", str(first), str(JOBS)], check=True)
        numbers = range(first, first + JOBS)
        assert celery.chord(map(tasks.record.s, numbers))(tasks.total.s()).get(timeout=90) == sum(numbers)
        wait_until(lambda: all(len(counts) == numbers.stop for counts in runs()), "every job to run", 90)
        assert all(count == b"1" for counts in runs() for count in counts), runs()

    try:
        process(0)
        # The workers are blocked in their pops when the leaders disappear.
        cluster.kill(cluster.nodes[2])
        wait_until(lambda: cluster.try_kv("-k", "jobs", "scan", "--keys-only").returncode == 0, "new leaders", 60)
        process(JOBS)
    except BaseException:
        for log in sorted(directory.glob("*[01].log")):
            print(f"--- {log.name}\n{log.read_text()[-3000:]}", file=sys.stderr)
        raise
print("Sidekiq and Celery: every job ran once")
