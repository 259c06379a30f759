"""Counts the words of many values on a zone of three nodes, by each engine in turn, while others write.

    python benches/words.py BIN_DIR [VALUES] [ENGINE...]

BIN_DIR holds kv and kv-node of a release build. This Python needs the wheel of one, with psutil, pyarrow,
duckdb, dask[distributed], pandas and pyspark. A writer exchanges the values of two keys, again and again, each time in
one transaction: every point in time has the same words. Exits with 1 when an engine that reads parts counts others.
"""

import contextlib
import itertools
import json
import os
import random
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter
from pathlib import Path

import psutil

import meridian

NET = f"127.88.{os.getpid() % 250 + 1}"
ENDPOINTS = [f"{NET}.{node}:7400" for node in (1, 2, 3)]
WORDS = [f"word{number}" for number in range(1000)]
WORDS_PER_VALUE = 8
PUTS_PER_S = 200


def by_export():
    """One process reads what `kv export` writes, and counts as the workers of Dask do."""
    import pyarrow.csv

    export = subprocess.Popen(
        ["kv", "export", "-", "--format", "csv", "--prefix", "v/"],
        stdout=subprocess.PIPE,
    )
    counts = sum(map(_words_of, pyarrow.csv.open_csv(export.stdout)), Counter())
    assert export.wait() == 0
    return counts


def by_duckdb():
    import duckdb

    with _connect().parts("v/") as parts, duckdb.connect() as db:
        db.register("rows", parts.stream())
        words = "select unnest(string_split(value, ' ')) as word from rows"
        return dict(
            db.sql(f"select word, count(*) from ({words}) group by word").fetchall()
        )


def by_dask():
    from dask.distributed import Client

    with Client(
        n_workers=2, threads_per_worker=1, dashboard_address=None, host="127.0.0.1"
    ) as dask:
        with _connect().parts("v/") as parts:
            return sum(dask.gather(dask.map(_words_of_part, list(parts))), Counter())


def by_spark():
    from pyspark.sql import SparkSession

    import meridian.spark

    spark = (
        SparkSession.builder.master("local[2]")
        .config("spark.ui.enabled", "false")
        .getOrCreate()
    )
    meridian.spark.register(spark)
    rows = spark.read.format("meridian").schema("value string").load(prefix="v/")
    return dict(
        rows.selectExpr("explode(split(value, ' ')) as word")
        .groupBy("word")
        .count()
        .collect()
    )


ENGINES = {"export": by_export, "duckdb": by_duckdb, "dask": by_dask, "spark": by_spark}


def _words_of(batch):
    import pyarrow.compute as pc

    counted = pc.value_counts(pc.list_flatten(pc.split_pattern(batch["value"], " ")))
    return Counter(
        dict(zip(counted.field(0).to_pylist(), counted.field(1).to_pylist()))
    )


def _words_of_part(part):
    return sum(map(_words_of, part.batches()), Counter())


def _connect():
    return meridian.connect(timeout=60)


@contextlib.contextmanager
def cluster(folder):
    text = 'cluster = "words"\n[[zone]]\nname = "a"\n'
    for node in 1, 2, 3:
        text += f'[[node]]\nname = "n{node}"\nid = {node}\nzone = "a"\n'
        text += f'addr = "{NET}.{node}:7400"\npeer_addr = "{NET}.{node}:7401"\n'
    (folder / "cluster.toml").write_text(text)
    start = [
        "kv-node",
        "--cluster",
        "cluster.toml",
        "--core-threads",
        "1",
        "--console-addr",
        "off",
    ]
    quiet = {"cwd": folder, "stdout": subprocess.PIPE, "stderr": subprocess.DEVNULL}
    nodes = [
        psutil.Popen([*start, "--node", name, "--data", name], **quiet)
        for name in ("n1", "n2", "n3")
    ]
    try:
        assert all(node.stdout.readline() for node in nodes), "a node has not started"
        yield nodes
    finally:
        for node in nodes:
            node.kill()
            node.wait()


def fill(folder, values):
    chance, counts = random.Random(1), Counter()
    with open(folder / "values.tsv", "w") as file:
        for number in range(values):
            words = chance.choices(WORDS, k=WORDS_PER_VALUE)
            counts.update(words)
            file.write(f"v/{number:08}\t{' '.join(words)}\n")
    subprocess.run(
        ["kv", "import", folder / "values.tsv"], check=True, stdout=sys.stderr
    )
    return counts


@contextlib.contextmanager
def writers(values):
    """Exchanges values, and times puts, one after the other."""
    client, done, times = _connect(), threading.Event(), []

    def exchange(txn):
        one, other = (f"v/{number:08}" for number in random.sample(range(values), 2))
        held = txn.get(one).value, txn.get(other).value
        txn.put(one, held[1])
        txn.put(other, held[0])

    def exchanging():
        while not done.wait(0.02):
            client.transact(exchange, timeout=60)

    def putting():
        for due in itertools.count(time.monotonic(), 1 / PUTS_PER_S):
            if done.wait(max(0, due - time.monotonic())):
                return
            began = time.monotonic()
            client.put(f"put/{len(times) % 1000}", "x" * 100)
            times.append(time.monotonic() - began)

    threads = [threading.Thread(target=work) for work in (exchanging, putting)]
    for thread in threads:
        thread.start()
    try:
        yield times
        assert all(thread.is_alive() for thread in threads), "a writer has failed"
    finally:
        done.set()


def seconds_of(processes):
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def measure(engine, nodes, values):
    """Memory and processor time are of the engine with all of its processes, looked at five times a second."""
    began, before, spent, memory = time.monotonic(), seconds_of(nodes), {}, 0
    with writers(values) as times, tempfile.TemporaryFile() as out:
        child = psutil.Popen([sys.executable, __file__, "--count", engine], stdout=out)
        while child.poll() is None:
            with contextlib.suppress(psutil.Error):
                family = [child, *child.children(recursive=True)]
                spent.update({process.pid: seconds_of([process]) for process in family})
                memory = max(
                    memory, sum(process.memory_info().rss for process in family)
                )
            time.sleep(0.2)
        assert child.returncode == 0, f"{engine} has failed"
        out.seek(0)
        counts = json.load(out)
    seconds = time.monotonic() - began, sum(spent.values()), seconds_of(nodes) - before
    times.sort()
    puts = [f"{times[len(times) * share // 100] * 1000:.1f} ms" for share in (50, 99)]
    return counts, [
        *(f"{some:.1f} s" for some in seconds),
        f"{memory >> 20} MiB",
        *puts,
    ]


def main(programs, values="10000000", *engines):
    os.environ.update(
        KV_ENDPOINTS=",".join(ENDPOINTS),
        PYSPARK_PYTHON=sys.executable,
        SPARK_LOCAL_IP="127.0.0.1",
    )
    os.environ["PATH"] = f"{Path(programs).resolve()}:{os.environ['PATH']}"
    wrong = []
    with tempfile.TemporaryDirectory() as folder, cluster(Path(folder)) as nodes:
        wanted = fill(Path(folder), int(values))
        print(
            "| by | words | time | its processor time | the nodes' | its memory | puts: median | 99th percentile |"
        )
        for engine in engines or ("nobody", *ENGINES):
            counts, figures = measure(engine, nodes, int(values))
            verdict = (
                "" if engine == "nobody" else "right" if counts == wanted else "wrong"
            )
            print("|", " | ".join([engine, verdict, *figures]), "|", flush=True)
            wrong += [engine] if verdict == "wrong" and engine != "export" else []
    return 1 if wrong else 0


if __name__ == "__main__":
    if sys.argv[1:2] == ["--count"]:
        json.dump(
            time.sleep(30) if sys.argv[2] == "nobody" else ENGINES[sys.argv[2]](),
            sys.stdout,
        )
    else:
        sys.exit(main(*sys.argv[1:]) if sys.argv[1:] else __doc__)
