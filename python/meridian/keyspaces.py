"""The settings of keyspaces, for creating, altering and listing them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Dict, List, Literal, NamedTuple, Optional, Sequence, TypedDict

from . import arguments, levels
from .arguments import Time

Mode = Literal["async", "sync", "snapshot"]
ConflictPolicy = Literal["siblings", "newest"]


@dataclass(frozen=True)
class KeyspaceInfo:
    """A keyspace in the result of `list_keyspaces`."""

    name: str
    mode: str
    shards: int


class KeyspaceOptions(TypedDict, total=False):
    """The options of `kv keyspace create`, with `_` for `-`. Times are seconds or timedeltas, and sizes are bytes."""

    mode: Optional[Mode]
    shards: Optional[int]
    zones: Sequence[str]
    witness: Optional[str]
    home: Optional[str]
    ack: Optional[Literal["majority", "all"]]
    on_zone_loss: Optional[Literal["refuse", "degrade"]]
    interval: Optional[Time]
    max_lag: Optional[Time]
    on_breach: Optional[Literal["throttle", "reject"]]
    read_level: Optional[levels.ReadLevel]
    conflicts: Optional[ConflictPolicy]
    keep_losers: Optional[Time]
    read_leases: Optional[Literal["off", "leader", "all"]]
    pops: Optional[str]
    hash_tags: bool
    max_size: Optional[int]
    leaders: Optional[Literal["auto", "gathered", "spread"]]
    locks: Optional[Literal["reject", "per-zone"]]
    history: Optional[Time]
    strict_zones: Optional[bool]


class KeyspaceSettings(NamedTuple):
    """Checked options. An empty or zero field selects the cluster's default, or in an alter keeps its value."""

    mode: str
    shards: int
    zones: List[str]
    witness: str
    home: str
    ack: str
    on_zone_loss: str
    interval_ms: int
    max_lag_ms: Optional[int]
    on_breach: str
    read_level: str
    read_max_age_ms: int
    read_zones: int
    conflicts: str
    keep_losers_ms: Optional[int]
    read_leases: str
    pops: str
    hash_tags: bool
    named: Dict[str, str]


def keyspace_settings(options: KeyspaceOptions) -> KeyspaceSettings:
    """Checks the options of `create_keyspace` or `alter_keyspace`."""
    unknown = sorted(set(options) - set(KeyspaceOptions.__annotations__))
    if unknown:
        raise TypeError(f"no keyspace option {unknown[0]!r}: there are {', '.join(KeyspaceOptions.__annotations__)}")
    zones = options.get("zones", ())
    if isinstance(zones, str):
        raise TypeError(f"zones must be a list, not a str: [{zones!r}]")

    shards = options.get("shards")
    level = levels.read_level(options.get("read_level")) or levels.Level("")
    return KeyspaceSettings(
        mode=_word(options.get("mode"), "mode", "async", "sync", "snapshot"),
        shards=0 if shards is None else arguments.number(shards, "shards"),
        zones=[_zone(zone) for zone in zones],
        witness=_zone(options.get("witness")),
        home=_zone(options.get("home")),
        ack=_word(options.get("ack"), "ack", "majority", "all"),
        on_zone_loss=_word(options.get("on_zone_loss"), "on_zone_loss", "refuse", "degrade"),
        interval_ms=_millis(options.get("interval"), "interval", least=1) or 0,
        max_lag_ms=_millis(options.get("max_lag"), "max_lag"),
        on_breach=_word(options.get("on_breach"), "on_breach", "throttle", "reject"),
        read_level=level.kind,
        read_max_age_ms=level.age_ms,
        read_zones=level.zones,
        conflicts=_word(options.get("conflicts"), "conflicts", "siblings", "newest"),
        keep_losers_ms=_millis(options.get("keep_losers"), "keep_losers"),
        read_leases=_word(options.get("read_leases"), "read_leases", "off", "leader", "all"),
        pops=options.get("pops") or "",
        hash_tags=options.get("hash_tags", False),
        named=_named_settings(options),
    )


def _named_settings(options: KeyspaceOptions) -> Dict[str, str]:
    """Returns the text of the settings that the cluster checks itself."""
    is_strict = options.get("strict_zones")
    if is_strict is not None and not isinstance(is_strict, bool):
        raise TypeError(f"strict_zones is a bool, not {type(is_strict).__name__}")

    values = {
        "max-size": options.get("max_size"),
        "leaders": options.get("leaders"),
        "locks": options.get("locks"),
        "history": _millis(options.get("history"), "history"),
        "strict-zones": None if is_strict is None else "on" if is_strict else "off",
    }
    return {name: str(value) for name, value in values.items() if value is not None}


def _word(given: Optional[str], what: str, *words: str) -> str:
    return "" if given is None else arguments.choice(given, what, *words)


def _zone(given: Optional[str]) -> str:
    return "" if given is None else arguments.name(given, "the name of a zone")


def _millis(given: Optional[Time], what: str, least: int = 0) -> Optional[int]:
    return None if given is None else arguments.millis(given, what, least)
