"""Prints the jobs per second of each queue of job_queues.py, alone on its keyspace: without a hash tag, and with one.

usage: queue_rates.py FOLDER DRAMATIQ_PYTHON
"""

import os
import time
from dataclasses import replace

from job_queues import PROGRAMS, Cluster, Program, busy_workers, directory, exited, jobs_cluster, set_delays

# The time in which the nodes measure the round trips and move the leaders.
PLACEMENT_SECONDS = 30
MEASURE_SECONDS = 10


def measure_rate(cluster: Cluster, program: Program) -> float:
    program = replace(program, jobs=3 * program.jobs)
    with busy_workers(cluster, [program]) as workers:
        before, started = len(program.runs()), time.monotonic()
        time.sleep(MEASURE_SECONDS)
        after, seconds = len(program.runs()), time.monotonic() - started

        assert after < program.jobs, f"{program.name} ran out of jobs"
        assert not exited(workers), exited(workers)
        assert not program.repeated_jobs(), (program.name, program.repeated_jobs())
    return (after - before) / seconds


def measure_rates(name: str, *options: str) -> list[float]:
    (directory / name).mkdir()
    with jobs_cluster(directory / name, *options) as cluster:
        set_delays(cluster, 1)
        time.sleep(PLACEMENT_SECONDS)
        return [measure_rate(cluster, program) for program in PROGRAMS]


plain = measure_rates("plain")
os.environ["TAG"] = "{jobs}"
tagged = measure_rates("tagged", "--hash-tags")

print("| queue | jobs per second | with a hash tag |\n|---|--:|--:|")
for program, *rates in zip(PROGRAMS, plain, tagged, strict=True):
    print(f"| {program.name} | {rates[0]:.1f} | {rates[1]:.1f} |")
