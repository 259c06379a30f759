"""Meridian as a data source of Spark 4.1 and later: `meridian.spark.register(spark)`, then `format("meridian")`."""

from __future__ import annotations

import inspect
import json
from datetime import date
from decimal import Decimal
from typing import Any, Dict, Iterator, List, Mapping, Sequence, Tuple

import pyarrow
from pyspark.sql import datasource
from pyspark.sql.pandas.types import to_arrow_schema

from . import arguments
from .arrow import Columns
from .client import Client, connect
from .options import Settings, worker_password
from .parts import Part, Parts, reading

_CONNECTING = ("zone", "keyspace", "cert", "ca", "user")
_COMMON = (*_CONNECTING, "endpoints", "timeout", "key", "value")
_CHOOSING = ("prefix", "start", "end", "per_shard", "push_filters")
_READING = ("moment", "conflicts", "bad_values")
_WRITING = ("ttl",)
_ROWS_AT_ONCE = 2048

Options = Mapping[str, str]


def register(spark: Any) -> None:
    """Makes `format("meridian")` known to a session, and lets it pass filters down where that is asked for."""
    spark.conf.set("spark.sql.python.filterPushdown.enabled", "true")
    spark.dataSource.register(Meridian)


def options_of(parts: Parts) -> Dict[str, str]:
    """By which a frame reads these very parts: their point in time stays for as long as the driver has them."""
    settings, how = parts[0]._settings, parts[0]._how
    named = {**settings._asdict(), "user": settings.login[0] if settings.login else None}
    return {
        **{name: named[name] for name in _CONNECTING if named[name] is not None},
        "endpoints": ",".join(settings.endpoints),
        "moment": how.moment,
        "conflicts": how.conflicts,
        "parts": json.dumps([(part._bytes.hex(), part.shard, part.node) for part in parts]),
    }


class Meridian(datasource.DataSource):
    """A keyspace as a table. docs/guides/analytics.md has the options."""

    @classmethod
    def name(cls) -> str:
        return "meridian"

    def schema(self) -> str:
        key, value = _names(self.options)
        return f"`{key}` string, `{value}` string"

    def reader(self, schema: Any) -> _Reader:
        options = _known(self.options, (*_READING, *(("parts",) if "parts" in self.options else _CHOOSING)))
        pushes = arguments.choice(options.get("push_filters", "false"), "push_filters", "true", "false") == "true"
        return (_Narrowed if pushes else _Reader)(options, schema)

    def writer(self, schema: Any, overwrite: bool) -> _Writer:
        if overwrite:
            raise ValueError('a keyspace is not emptied from Spark: mode("append") replaces the keys that it writes')
        return _Writer(_known(self.options, _WRITING), schema)


class _Reader(datasource.DataSourceReader):
    def __init__(self, options: Dict[str, Any], schema: Any) -> None:
        self._options = options
        self._key, value = _names(options)
        bad_values = options.get("bad_values", "refuse")
        self._columns = Columns(_arrow_schema(schema), key=self._key, value=value, bad_values=bad_values)
        self._start, self._end = options.get("start", "").encode(), options.get("end", "").encode()

    def partitions(self) -> Sequence[Any]:
        with _connect(self._options) as client:
            parts = self._given(client) if "parts" in self._options else self._made(client)
            return [datasource.InputPartition(part) for part in parts]

    def _given(self, client: Client) -> Sequence[Part]:
        how = reading((b"", b"", b""), 1, self._options["moment"], self._options["conflicts"])
        settings = Settings(**client._native.settings)
        told = json.loads(self._options["parts"])
        return [Part((bytes.fromhex(part), shard, node), how, settings) for part, shard, node in told]

    def _made(self, client: Client) -> Sequence[Part]:
        chosen = {name: self._options[name] for name in ("prefix", "moment", "conflicts") if name in self._options}
        per_shard = int(self._options.get("per_shard", 1))
        return client.parts(start=self._start, end=self._end, per_shard=per_shard, **chosen)

    def read(self, partition: Any) -> Iterator[pyarrow.RecordBatch]:
        yield from partition.value.batches(self._columns)


class _Narrowed(_Reader):
    """Only on request: Spark keeps one plan for a frame, so its other queries would get the rows of the last filter."""

    def pushFilters(self, filters: List[Any]) -> List[Any]:
        """Narrows the range. Spark applies all of them still: they may say more than a range does."""
        for start, end in (_range_of(one) for one in filters if getattr(one, "attribute", None) == (self._key,)):
            self._start = max(self._start, start)
            self._end = min(filter(None, (self._end, end)), default=b"")
        return filters


class _Writer(datasource.DataSourceArrowWriter):
    def __init__(self, options: Dict[str, Any], schema: Any) -> None:
        self._key, self._value = _names(options)
        self._ttl = float(options["ttl"]) if "ttl" in options else None
        kinds = {field.name: field.dataType.typeName() for field in schema}
        if len(kinds) < max(2, len(schema)) or self._key not in kinds or (self._value in kinds and len(kinds) > 2):
            wanted = f"{self._key!r} with {self._value!r} alone, or with others that become a JSON object"
            raise ValueError(f"columns are {wanted}; these are {schema.names}")
        for name in (self._key, self._value):
            if kinds.get(name, "string") not in ("string", "binary"):
                raise ValueError(f"column {name!r} is string or binary, not {kinds[name]}: cast it")
        # This runs on the driver. Tasks that each chose their nearest zone could write one key in two zones.
        with _connect(options) as client:
            self._options = {**options, "zone": client.zone}

    def write(self, iterator: Iterator[pyarrow.RecordBatch]) -> Any:
        with _connect(self._options) as client:
            for batch in iterator:
                for first in range(0, len(batch), _ROWS_AT_ONCE):
                    rows = batch.slice(first, _ROWS_AT_ONCE).to_pylist()
                    client.put_many(dict(map(self._pair, rows)), ttl=self._ttl)
        return datasource.WriterCommitMessage()

    def _pair(self, row: Dict[str, Any]) -> Tuple[Any, Any]:
        key = row.pop(self._key)
        value = row[self._value] if self._value in row else _json(row)
        if key is None or value is None:
            raise ValueError(f"the row of key {key!r} has a null for its key or value: filter such rows out")
        return key, value


def _arrow_schema(schema: Any) -> Any:
    """Converts a Spark schema. Later versions of Spark need a time zone for its timestamps, and 4.1 accepts none."""
    needs_zone = "timezone" in inspect.signature(to_arrow_schema).parameters
    return to_arrow_schema(schema, timezone="UTC") if needs_zone else to_arrow_schema(schema)


def _json(members: Dict[str, Any]) -> str:
    return json.dumps(members, ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_as_text)


def _as_text(member: object) -> str:
    if isinstance(member, (date, Decimal)):
        return member.isoformat() if isinstance(member, date) else str(member)
    raise TypeError(f"JSON has no {type(member).__name__}: cast that column to a string")


def _known(options: Options, own: Tuple[str, ...]) -> Dict[str, Any]:
    given = {name.lower(): value for name, value in options.items()}
    if "path" in given:
        given.setdefault("keyspace", given.pop("path"))
    if "password" in given:
        raise ValueError("Spark would distribute the option password: set KV_PASSWORD_FILE on the driver and executors")
    unknown = sorted(set(given) - {*_COMMON, *own})
    if unknown:
        raise ValueError(f"no option {', '.join(unknown)} here: there are {', '.join((*_COMMON, *own))}")
    return given


def _names(options: Options) -> Tuple[str, str]:
    return options.get("key", "key"), options.get("value", "value")


def _connect(options: Mapping[str, Any]) -> Client:
    """Tasks wait for a cluster that is busy with their like, and all stay in one zone."""
    endpoints = [options["endpoints"]] if "endpoints" in options else []
    named = {name: options[name] for name in _CONNECTING if name in options}
    if "user" in named:
        named["password"] = worker_password()
    return connect(*endpoints, timeout=float(options.get("timeout", 30)), stay_in_zone=True, **named)


def _range_of(one: Any) -> Tuple[bytes, bytes]:
    """The keys that may pass a filter: from the first on, and before the second unless that is empty."""
    given = getattr(one, "value", None)
    given = given if isinstance(given, tuple) else (given,)
    keys = [arguments.key(key) for key in given if isinstance(key, (str, bytes, bytearray))]
    if not keys or len(keys) < len(given):
        return b"", b""
    least, after = min(keys), max(keys) + b"\0"
    if isinstance(one, (datasource.EqualTo, datasource.EqualNullSafe, datasource.In)):
        return least, after
    if isinstance(one, (datasource.GreaterThan, datasource.GreaterThanOrEqual)):
        return least, b""
    if isinstance(one, (datasource.LessThan, datasource.LessThanOrEqual)):
        return b"", after
    if isinstance(one, datasource.StringStartsWith):
        # No text has this byte.
        return least, least + b"\xff"
    return b"", b""
