"""The settings of keyspaces, for creating and listing them."""

from __future__ import annotations

from dataclasses import dataclass
from typing import List, Literal, NamedTuple, Optional, Sequence

from . import arguments

Mode = Literal["async", "sync", "snapshot"]
ConflictPolicy = Literal["siblings", "newest"]


@dataclass(frozen=True)
class KeyspaceInfo:
    """A keyspace in the result of `list_keyspaces`."""

    name: str
    mode: str
    shards: int


class KeyspaceSettings(NamedTuple):
    """The settings of a new keyspace. An empty or zero field selects the cluster's default."""

    mode: str
    shards: int
    zones: List[str]
    home: str
    conflicts: str
    pops: str
    hash_tags: bool


def keyspace_settings(
    mode: Mode,
    shards: Optional[int],
    zones: Sequence[str],
    home: Optional[str],
    conflicts: Optional[ConflictPolicy],
    pops: Optional[str],
    hash_tags: bool,
) -> KeyspaceSettings:
    """Checks the arguments of `create_keyspace`."""
    if isinstance(zones, str):
        raise TypeError(f"zones must be a list, not a str: [{zones!r}]")
    return KeyspaceSettings(
        mode=arguments.choice(mode, "mode", "async", "sync", "snapshot"),
        shards=0 if shards is None else arguments.number(shards, "shards"),
        zones=[arguments.name(zone, "the name of a zone") for zone in zones],
        home="" if home is None else arguments.name(home, "the name of a zone"),
        conflicts="" if conflicts is None else arguments.choice(conflicts, "conflicts", "siblings", "newest"),
        pops=pops or "",
        hash_tags=hash_tags,
    )
