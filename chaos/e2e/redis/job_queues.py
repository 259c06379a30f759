"""Runs five job queues on a sync keyspace with default settings, delay between zones, and busy workers in two zones.

Through graceful restarts of both zones' nodes, no worker exits, and every job runs once. Through the kill of a leader, no command is
applied twice; the workers that exit and the UNKNOWN replies are reported.

usage: job_queues.py FOLDER DRAMATIQ_PYTHON
"""

import collections
import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

HERE = Path(__file__).resolve().parent
sys.path.append(str(HERE.parent / "conformance"))
from cluster import REDIS_PORT, Cluster, Node, Topology, wait_until  # noqa: E402

ZONES = ("us-east", "eu-west", "ap-south")
ONE_WAY_MS = {("us-east", "eu-west"): 30, ("eu-west", "ap-south"): 50, ("us-east", "ap-south"): 70}
COUNT_SCRIPT = "redis.call('HINCRBY', KEYS[1], ARGV[1], 1) return redis.call('HINCRBY', KEYS[1], 'total', 1)"
# The workers and producers stand for other machines, so they must not take the CPU from the nodes.
NICE = ["nice", "-n", "10"]
PYTHON, DRAMATIQ_PYTHON = [sys.executable, "-B"], [sys.argv[2], "-B"]

directory = Path(sys.argv[1]) / "job-queues"
directory.mkdir()
for name in [name for name in os.environ if name.startswith("KV_")]:
    del os.environ[name]


@dataclass(frozen=True)
class Program:
    name: str
    # Enough to keep the workers busy through the faults.
    jobs: int
    producer: list[str]
    worker: list[str]
    workers_per_zone: int = 1
    # Whether it hands a job out again after a lost connection, so that a second run is no sign of a repeated command.
    redelivers: bool = False

    def environment(self, node: Node) -> dict[str, str]:
        return {**os.environ, "REDIS_URL": f"redis://{node.host}:{REDIS_PORT}/0", "RUNS": str(directory / f"{self.name}.runs")}

    def runs(self) -> collections.Counter[int]:
        return collections.Counter(map(int, (directory / f"{self.name}.runs").read_text().split()))

    def repeated_jobs(self) -> list[int]:
        return [job for job, count in self.runs().items() if count > 1]


CELERY_WORKER = [*PYTHON, "-m", "celery", "-A", "celery_jobs", "worker", "-P", "solo", "--without-mingle", "-n", "{worker}"]
DRAMATIQ_WORKER = [*DRAMATIQ_PYTHON, "-m", "dramatiq", "dramatiq_jobs", "-p", "1", "-t", "4"]
PROGRAMS = [
    Program("sidekiq", 2400, ["ruby", "sidekiq_jobs.rb"], ["sidekiq", "-r", "./sidekiq_jobs.rb", "-c", "2"]),
    Program("celery", 100, [*PYTHON, "celery_jobs.py"], CELERY_WORKER, redelivers=True),
    Program("dramatiq", 600, [*DRAMATIQ_PYTHON, "dramatiq_jobs.py"], DRAMATIQ_WORKER, redelivers=True),
    Program("laravel", 200, ["php", "laravel_jobs.php"], ["php", "laravel_jobs.php"], workers_per_zone=2),
    Program("blmove", 500, [*PYTHON, "blmove_jobs.py"], [*PYTHON, "blmove_jobs.py"], workers_per_zone=2),
]


def set_delays(cluster: Cluster, factor: int) -> None:
    for zones, delay_ms in ONE_WAY_MS.items():
        cluster.kv("fault", "delay", *zones, f"{factor * delay_ms}ms")


def rejoin(cluster: Cluster, node: Node) -> None:
    """Starts a stopped node. It forgets its injected delays."""
    cluster.start(node)
    cluster.wait_until_healthy()
    set_delays(cluster, 1)


def kill_group(worker: subprocess.Popen) -> None:
    with suppress(ProcessLookupError):
        os.killpg(worker.pid, signal.SIGKILL)
    worker.wait()


@contextmanager
def busy_workers(cluster: Cluster, programs: list[Program]) -> Iterator[dict[str, subprocess.Popen]]:
    """Fills the queues, delays the links, and yields the workers by name once each program has run jobs."""
    set_delays(cluster, 0)
    client = redis.Redis(cluster.nodes[0].host, REDIS_PORT)
    client.flushdb()
    producers = []
    for program in programs:
        (directory / f"{program.name}.runs").write_text("")
        command = [*NICE, *program.producer, str(program.jobs)]
        producers.append(subprocess.Popen(command, cwd=HERE, env=program.environment(cluster.nodes[0])))
    assert not any([producer.wait() for producer in producers])
    set_delays(cluster, 1)

    with ExitStack() as stack:
        workers = {}
        for program in programs:
            for number, node in enumerate(cluster.nodes[:2] * program.workers_per_zone):
                name = f"{program.name}-{number}"
                command = [word.format(worker=name) for word in NICE + program.worker]
                log = stack.enter_context(open(directory / f"{name}.worker.log", "w"))
                workers[name] = subprocess.Popen(
                    command, cwd=HERE, env=program.environment(node), stdout=log, stderr=log, start_new_session=True
                )
                stack.callback(kill_group, workers[name])
        # Sidekiq moves a due job with two commands, so a restart between them would lose it, as on Redis.
        wait_until(lambda: not client.exists("schedule"), "Sidekiq to enqueue its due jobs", 90)
        wait_for_progress(programs)
        yield workers


def wait_for_progress(programs: list[Program]) -> None:
    targets = [min(program.jobs, len(program.runs()) + 5) for program in programs]
    for program, target in zip(programs, targets, strict=True):
        wait_until(lambda program=program, target=target: len(program.runs()) >= target, f"{program.name} to run more jobs", 90)


def exited(workers: dict[str, subprocess.Popen]) -> list[str]:
    return [name for name, worker in workers.items() if worker.poll() is not None]


def check_graceful_restarts(cluster: Cluster) -> None:
    with busy_workers(cluster, PROGRAMS) as workers:
        for node in cluster.nodes[:2]:
            busy = [program.name for program in PROGRAMS if len(program.runs()) < program.jobs]
            cluster.stop(node)
            rejoin(cluster, node)
            wait_for_progress(PROGRAMS)
            print(f"restarted {node.name} under the workers of {', '.join(busy)}")

        set_delays(cluster, 0)
        for program in PROGRAMS:
            wait_until(lambda program=program: len(program.runs()) == program.jobs, f"every job of {program.name} to run", 120)
            assert not program.repeated_jobs(), (program.name, program.repeated_jobs())
        assert not exited(workers), exited(workers)
    print(f"graceful restarts: no worker exited, and all {sum(program.jobs for program in PROGRAMS)} jobs ran once")


def count_until(stop: threading.Event, node: Node, name: str, replies: dict[str, str]) -> None:
    """Runs scripts that count themselves, without resending any, and records the first word of each reply."""
    client = redis.Redis(node.host, REDIS_PORT, retry=Retry(NoBackoff(), 0))
    while not stop.wait(0.05):
        field = f"{name}/{time.monotonic_ns()}"
        try:
            client.eval(COUNT_SCRIPT, 1, "counts", field)
            replies[field] = "OK"
        except redis.ResponseError as error:
            replies[field] = str(error).split()[0]
        except redis.ConnectionError:
            replies[field] = "disconnected"


def busiest_leader(cluster: Cluster) -> Node:
    zones = json.loads(cluster.kv("status", "--json"))["zones"]
    led = {node["node"]: node["groups_led"] for zone in zones for node in zone["nodes"]}
    return max(cluster.nodes, key=lambda node: led[node.name])


def check_leader_kill(cluster: Cluster) -> None:
    replies: dict[str, str] = {}
    stop, programs = threading.Event(), [replace(program, jobs=program.jobs // 2) for program in PROGRAMS]
    with busy_workers(cluster, programs) as workers, ExitStack() as stack:
        for number, node in enumerate(cluster.nodes * 2):
            counter = threading.Thread(target=count_until, args=(stop, node, str(number), replies))
            counter.start()
            stack.callback(counter.join)
        stack.callback(stop.set)

        wait_for_progress(programs)
        leader = busiest_leader(cluster)
        cluster.kill(leader)
        wait_for_progress(programs[:1])
        rejoin(cluster, leader)
        gone = exited(workers)
        wait_for_progress([program for program in programs if not any(name.startswith(program.name) for name in gone)])
        gone = exited(workers)

    counts = redis.Redis(cluster.nodes[0].host, REDIS_PORT, decode_responses=True).hgetall("counts")
    allowed = {"OK": ["1"], "UNAVAILABLE": [None], "CONTENDED": [None], "UNKNOWN": [None, "1"], "disconnected": [None, "1"]}
    for field, reply in replies.items():
        assert counts.get(field) in allowed.get(reply, []), (field, reply, counts.get(field))
    repeated = {program.name: len(program.repeated_jobs()) for program in programs}
    assert not any(repeated[program.name] for program in programs if not program.redelivers), repeated
    print(f"leader kill: no command was applied twice; script replies {dict(collections.Counter(replies.values()))}")
    print(f"leader kill: workers that exited {gone}; jobs that ran again {repeated}")


def check_chord(cluster: Cluster) -> None:
    """A chord counts its results in a sorted set, and its caller waits for a notification."""
    program, node = PROGRAMS[1], cluster.nodes[1]
    environment = program.environment(node)
    environment["CELERY_RESULT_BACKEND"] = environment["REDIS_URL"]
    chord = "import celery, celery_jobs as c; assert celery.chord(map(c.record.s, range(20)))(c.total.s()).get(timeout=90) == 190"

    with ExitStack() as stack:
        log = stack.enter_context(open(directory / "chord.worker.log", "w"))
        command = [word.format(worker="chord") for word in program.worker]
        stack.callback(kill_group, subprocess.Popen(command, cwd=HERE, env=environment, stdout=log, stderr=log, start_new_session=True))
        subprocess.run([*PYTHON, "-c", chord], cwd=HERE, env=environment, check=True)


@contextmanager
def jobs_cluster(data: Path, *options: str) -> Iterator[Cluster]:
    """Yields three zones whose Redis database is a sync keyspace with the given options."""
    with Cluster(Topology("three zones", ZONES, 1), data, ["jobs"], "allow_fault_injection = true") as cluster:
        cluster.kv("keyspace", "create", "jobs", "--mode", "sync", *options)
        cluster.wait_until_healthy()
        yield cluster


def main() -> None:
    with jobs_cluster(directory) as cluster:
        try:
            check_chord(cluster)
            check_graceful_restarts(cluster)
            check_leader_kill(cluster)
        except BaseException:
            for log in sorted(directory.glob("*.worker.log")):
                lines = [line for line in log.read_text().splitlines() if "JID-" not in line and " jid=" not in line]
                print(f"--- {log.name}", *lines[-25:], sep="\n", file=sys.stderr)
            started = [program for program in PROGRAMS if (directory / f"{program.name}.runs").exists()]
            print({program.name: len(program.runs()) for program in started}, file=sys.stderr)
            raise


if __name__ == "__main__":
    main()
