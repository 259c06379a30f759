"""The cluster behind the console, as kv sees it."""

import json
import subprocess


def kv(*arguments: str, text: str | None = None) -> str:
    return subprocess.run(["kv", *arguments], check=True, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, input=text).stdout


def cut_off() -> None:
    """Nothing reaches eu-west: the third zone would pass on what the others write."""
    for zone in ("us-east", "ap-south"):
        kv("fault", "block", zone, "eu-west")


def conflict(keys: dict[str, tuple[bytes, list[str]]]) -> None:
    """Two zones that are cut off from each other write each key: these bytes with their name for ZONE, with these options."""
    cut_off()
    for zone in ("us-east", "eu-west"):
        for key, (value, options) in keys.items():
            put(key, value.replace(b"ZONE", zone.encode()), "--zone", zone, *options)
    kv("fault", "heal")


def held(key: str) -> tuple[bytes, bool]:
    """The bytes of a key that is not in conflict, and whether it expires."""
    value = subprocess.run(["kv", "get", key, "--raw"], check=True, stdout=subprocess.PIPE).stdout
    return value, json.loads(kv("get", key, "--json"))["siblings"][0].get("expires_at") is not None


def put(key: str, value: bytes, *options: str) -> None:
    subprocess.run(["kv", "put", *options, "--", key, "-"], check=True, stdout=subprocess.DEVNULL, input=value)
