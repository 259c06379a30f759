"""Copies a real Redis with `kv import`, and compares the copy through the Redis protocol.

usage: migration.py FOLDER
"""

import json
import os
import signal
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import redis

sys.path.append(str(Path(__file__).resolve().parent.parent / "conformance"))
from cluster import REDIS_PORT, Cluster, Topology, wait_until  # noqa: E402

directory = Path(sys.argv[1]) / "migration"
directory.mkdir()
os.chdir(directory)
for name in [name for name in os.environ if name.startswith("KV_") or name == "REDISCLI_AUTH"]:
    del os.environ[name]


def start_redis(stack: ExitStack, name: str, *options: str, password: str | None = None) -> Any:
    path = directory / name
    path.mkdir()
    command = ["redis-server", "--dir", path, "--port", "0", "--unixsocket", path / "socket", "--save", "", *options]
    server = subprocess.Popen(command, stdout=subprocess.DEVNULL)
    stack.callback(server.wait)
    stack.callback(server.kill)
    wait_until((path / "socket").exists, "redis-server to start", 60)
    return redis.Redis(unix_socket_path=str(path / "socket"), password=password)


def run(code: int, keyspace: str, *arguments: str) -> tuple[list[Any], str]:
    """Runs `kv import`, and returns its JSON results and its standard error."""
    result = cluster.try_kv("--json", "--timeout", "60s", "-k", keyspace, "import", *arguments)
    assert result.returncode == code, result
    return [json.loads(line) for line in result.stdout.splitlines()], result.stderr


def content(client: Any, key: bytes) -> Any:
    read = {
        b"string": lambda: client.get(key),
        b"hash": lambda: dict(client.hscan_iter(key, count=1000)),
        b"set": lambda: set(client.sscan_iter(key, count=1000)),
        b"zset": lambda: client.zrange(key, 0, -1, withscores=True),
        b"list": lambda: client.lrange(key, 0, -1),
    }
    return client.type(key), read[client.type(key)](), client.ttl(key) > 0


def fill(source: Any) -> None:
    source.mset({"text": "Köln", b"\xff\x00": b"\x00\xfe", "empty": "", "counter": 41, "largest": "x" * (1 << 20)})
    for size in (2, 2300):
        names = [f"m{number}" for number in range(size - 1)] + [""]
        source.hset(f"hash{size}", mapping={name: name * 2 for name in names})
        source.sadd(f"set{size}", *names)
        source.zadd(f"zset{size}", {name: number / 3 for number, name in enumerate(names)} | {"": float("-inf")})
        source.rpush(f"list{size}", *[name[:3] for name in names])
    source.rpush("wide", *[letter * 400_000 for letter in "abcde"])
    for key in ("text", "hash2", "set2300", "zset2", "list2300"):
        source.expire(key, 3600)


def check_copy(source: Any, url: str) -> None:
    fill(source)
    keys = list(source.scan_iter())
    source.xadd("events", {"a": "1"})
    source.set("huge", "x" * ((1 << 20) + 1))
    source.rpush("lopsided", *range(1500), "x" * ((1 << 20) + 1))
    (preview,), error = run(1, "copy", url, "--preview")
    assert preview["count"] == len(keys) and "--allow-skipped large-member,large-string,stream" in error, error
    cluster.kv("-k", "copy", "put", "list2", "another type")
    allowed = ("--allow-skipped", "stream,large-string,large-member")
    (copied, verified), _ = run(0, "copy", url, "--verify", *allowed)
    assert copied["imported"] == verified["compared"] == len(keys), (copied, verified)
    assert copied["skipped_keys"]["stream"]["keys"] == 1
    copy: Any = redis.Redis(cluster.nodes[0].host, REDIS_PORT, socket_timeout=60)
    assert sorted(copy.scan_iter()) == sorted(keys)
    for key in keys:
        assert content(copy, key) == content(source, key), key

    source.set("counter", 42)
    source.hset("hash2300", "m7", "other")
    source.srem("set2", "m0")
    source.zadd("zset2300", {"m2000": 0.5})
    source.lset("list2300", 2200, "other")
    source.delete("empty", "set2300")
    source.rpush("empty", "")
    source.persist("text")
    source.expire("zset2", 60_000)
    source.set("new", 1)
    (verified,), _ = run(1, "copy", url, "--verify-only", *allowed)
    found = {kind: tally["keys"] for kind, tally in verified["differences"].items()}
    assert found == {"different_value": 6, "different_ttl": 2, "missing": 1, "not_in_redis": 1}, verified


def check_resume(source: Any, url: str) -> None:
    source.flushall()
    source.mset({f"key{number}": number for number in range(12_000)})
    progress = directory / "progress"
    arguments = (url, "--resume-file", str(progress), "--key-prefix", "resumed/")
    command = ["kv", "--endpoints", cluster.endpoints("us-east")[0], "import", *arguments, "--in-flight", "4"]
    with subprocess.Popen(command) as killed:
        try:
            wait_until(lambda: progress.exists() and json.loads(progress.read_text())["state"]["scanned"], "progress", 90)
        finally:
            killed.kill()
    assert killed.returncode == -signal.SIGKILL
    (copied, verified), _ = run(0, "default", *arguments, "--verify")
    assert copied["resumed_after"] > 0 and copied["resumed_after"] + copied["imported"] == 12_000, copied
    assert verified["compared"] == 12_000 and not progress.exists()


def check_tls_and_passwords(stack: ExitStack) -> None:
    certificate = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2"
    leaf = "-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for name, options in (("ca", ""), ("leaf", leaf)):
        command = f"openssl {certificate} -subj /CN={name} -keyout {name}.key -out {name}.crt {options}"
        subprocess.run(command.split(), check=True, capture_output=True)
    with socket.create_server(("127.0.0.1", 0)) as reserved:
        port = reserved.getsockname()[1]
    files = f"--tls-cert-file {directory}/leaf.crt --tls-key-file {directory}/leaf.key --tls-ca-cert-file {directory}/ca.crt"
    options = f"--bind 127.0.0.1 --tls-port {port} {files} --requirepass secret"
    source = start_redis(stack, "tls", *options.split(), password="secret")
    source.hset("user", "name", "Anna")
    source.execute_command(*"ACL SETUSER reader on >secret ~* +@read +info +select -memory".split())
    Path("password").write_text("secret\n")
    tls = ("--key-prefix", "tls/", "--redis-cert", "leaf.crt", "--redis-key", "leaf.key", "--redis-ca", "ca.crt")
    url = f"rediss://127.0.0.1:{port}/0"
    assert "--redis-ca" in run(1, "default", url, *tls[:-2])[1]
    assert "--redis-password-file" in run(1, "default", url, *tls)[1]
    assert "rediss://" in run(1, "default", url.replace("rediss", "redis"))[1]
    assert "rediss://" in run(1, "default", url.replace("rediss://", "redis://:secret@"))[1]
    assert "redis://HOST" in run(1, "default", f"127.0.0.1:{port}")[1]
    assert "wrong-word" not in run(1, "default", url.replace("//", "//:wrong-word@"), *tls)[1]
    (copied, _), _ = run(0, "default", url.replace("//", "//reader@"), *tls, "--redis-password-file", "password", "--verify")
    assert copied["imported"] == 1

    source.config_set("tls-cert-file", f"{directory}/ca.crt", "tls-key-file", f"{directory}/ca.key")
    assert "self-signed" in run(1, "default", url, *tls)[1]


def check_pages_without_keys(stack: ExitStack) -> None:
    source, url = start_redis(stack, "sparse"), f"redis+unix://{directory}/sparse/socket"
    assert run(0, "default", url)[0][0]["imported"] == 0

    source.eval("for k = 1, 3000 do redis.call('xadd', k, '*', 'a', 1) end redis.call('set', 'only', 1)", 0)
    assert run(0, "default", url, "--allow-skipped", "stream")[0][0]["imported"] == 1


def check_data_files(stack: ExitStack) -> None:
    source = start_redis(stack, "files", "--appendonly", "yes", "--appendfsync", "always")
    source.hset("user", "name", "Anna")
    redis.Redis(unix_socket_path=str(directory / "files/socket"), db=3).set("user", "other")
    source.save()
    assert "3 (1 key)" in run(2, "default", f"redis+unix://{directory}/files/socket")[1]
    for number, path in enumerate(("files/dump.rdb", "files/appendonlydir")):
        rejected = cluster.try_kv("import", path, "--key-prefix", f"file{number}/", "--verify")
        commands = rejected.stderr.split("\n\n")[1]
        result = subprocess.run(["bash", "-e", "-c", commands], capture_output=True, text=True, timeout=120)
        assert rejected.returncode == 2 and result.returncode == 0 and "3 (1 key)" in result.stderr, result
        assert cluster.kv("get", f"file{number}/user").strip() == '{"name":"Anna"}'


with Cluster(Topology("one node", ("us-east",), 1), directory, ["copy"]) as cluster, ExitStack() as stack:
    cluster.kv("keyspace", "create", "copy")
    cluster.wait_until_healthy()
    source, url = start_redis(stack, "source"), f"redis+unix://{directory}/source/socket"
    check_copy(source, url)
    check_resume(source, url)
    check_tls_and_passwords(stack)
    check_pages_without_keys(stack)
    check_data_files(stack)
print("migration from Redis: ok")
