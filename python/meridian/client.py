"""The client, and what can be done to the keys of a keyspace."""

from __future__ import annotations

import inspect
import time
from types import TracebackType
from typing import TYPE_CHECKING, Callable, Dict, Iterable, Iterator, List, Mapping, Optional, Sequence, Tuple, Type, TypeVar

from . import _native, arguments, indexes, options
from .arguments import AnyKey, Data, File, Time
from .cache import Cache
from .collections import Operation
from .errors import TransactionConflict, check_all_written
from .feeds import Follow, Scan, StateWatch, Watch
from .indexes import FieldValue, IndexInfo, QueryOptions
from .keyspaces import KeyspaceInfo, KeyspaceOptions, keyspace_settings
from .levels import ReadLevel, WriteLevel, read_level, write_level
from .locks import Held, Lock
from .options import Seen
from .parts import Conflicts, Moment, Parts, parts_of, reading
from .results import Entry, Written, entry_of, written_of
from .transactions import Attempts, Transaction, View
from .updates import Said, asked

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")


class Keyspace:
    """The keys of one keyspace.

    Keys and values are `str` or `bytes`; text is stored as UTF-8. Times are seconds or a `timedelta`.
    """

    def __init__(self, native: _native.Keyspace) -> None:
        self._native = native

    @property
    def name(self) -> str:
        """Its name."""
        return self._native.name

    @property
    def zone(self) -> str:
        """The zone whose nodes are asked first."""
        return self._native.zone

    def get(self, key: Data, *, level: Optional[ReadLevel] = None) -> Entry:
        """What a key holds. An absent key is no error: its entry is false."""
        return entry_of(self._native.get(arguments.key(key), read_level(level)).wait())

    def get_many(self, keys: Iterable[Data], *, level: Optional[ReadLevel] = None) -> List[Entry]:
        """What many keys hold, in their order. Faster than one after the other; not one point in time: see `view`."""
        wanted = arguments.keys(keys)
        return [entry_of(facts) for facts in self._native.get_many(wanted, read_level(level)).wait()]

    def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Optional[Time] = None,
        keep_ttl: bool = False,
        context: Optional[Seen] = None,
        overwrite: bool = False,
        if_absent: bool = False,
        if_context: Optional[Seen] = None,
        if_value: Optional[Data] = None,
        level: Optional[WriteLevel] = None,
        lock: Optional[Held] = None,
        op_id: Optional[str] = None,
    ) -> Written:
        """Stores a value, in place of the one there is.

        ttl: the time after which the value expires. Without it, the put removes the TTL of the key.
        keep_ttl: the value expires when the current one would have.
        context: replaces exactly what this entry has shown; what came meanwhile stands beside it.
        overwrite: replaces everything there is, read or not.
        if_absent, if_context, if_value: only if there is nothing, nothing but what this entry has shown, or this one
        value; else `VersionMismatch`.
        level: how many zones must have it.
        lock: the key vanishes when this lock ends.
        op_id: goes on with a write whose outcome is not known.
        """
        writing = options.writing(
            context=context,
            overwrite=overwrite,
            if_absent=if_absent,
            if_context=if_context,
            if_value=if_value,
            level=level,
            ttl=ttl,
            keep_ttl=keep_ttl,
            lease=lock.lease if lock else None,
            op_id=op_id,
        )
        return written_of(self._native.put(arguments.key(key), arguments.value(value), writing).wait())

    def put_many(self, values: Mapping[AnyKey, Data], *, ttl: Optional[Time] = None) -> None:
        """Stores many values.

        Faster than one after the other, and not as one: see `transact`. Raises `NotAllWritten`.
        """
        pairs = arguments.pairs(values)
        check_all_written(self._native.write_many(pairs, options.writing(ttl=ttl)).wait(), len(pairs))

    def delete(
        self,
        key: Data,
        *,
        context: Optional[Seen] = None,
        overwrite: bool = False,
        if_context: Optional[Seen] = None,
        if_value: Optional[Data] = None,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> Written:
        """Removes a key. The arguments are those of `put`."""
        writing = options.writing(
            context=context,
            overwrite=overwrite,
            if_context=if_context,
            if_value=if_value,
            level=level,
            op_id=op_id,
        )
        return written_of(self._native.delete(arguments.key(key), writing).wait())

    def delete_if_exists(self, key: Data) -> bool:
        """Deletes all versions of a key that this zone has, and returns whether the key existed."""
        return self._native.delete_if_exists(arguments.key(key)).wait()

    def delete_prefix(self, prefix: Data) -> int:
        """Deletes the keys that start with a prefix, and returns their number.

        It is not atomic: after an error, call it again. An empty prefix is rejected.
        """
        return self._native.delete_prefix(arguments.data(prefix, "a prefix")).wait()

    def count_keys(self, prefix: Data = b"", *, level: Optional[ReadLevel] = None) -> int:
        """Counts the keys that start with a prefix. It scans them, so the time grows with their number."""
        return self._native.count_keys(arguments.data(prefix, "a prefix"), read_level(level)).wait()

    def delete_many(self, keys: Iterable[Data]) -> None:
        """Removes many keys; not as one: see `transact`. Raises `NotAllWritten`."""
        gone = [(key, None) for key in dict.fromkeys(arguments.keys(keys))]
        check_all_written(self._native.write_many(gone, options.writing()).wait(), len(gone))

    def expire(self, key: Data, ttl: Optional[Time], *, level: Optional[WriteLevel] = None) -> bool:
        """Gives what a key holds another time to live; `None`: it stays. Returns whether there was anything."""
        return self._native.expire(arguments.key(key), options.writing(ttl=ttl, level=level)).wait()

    def add(
        self,
        key: Data,
        by: int = 1,
        *,
        min: Optional[int] = None,
        max: Optional[int] = None,
        ttl: Optional[Time] = None,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> int:
        """Adds to a number, and returns the sum. What all zones add sums up.

        min, max: raise `OutOfBounds` instead of writing a sum outside them. Not for several zones in `async` mode.
        ttl: of a number that begins with this add.
        """
        writing = options.writing(ttl=ttl, level=level, op_id=op_id)
        return self._native.add(arguments.key(key), by, (min, max), writing).wait()

    def count(self, key: Data, *, level: Optional[ReadLevel] = None) -> int:
        """A number; 0 where the key holds nothing."""
        return self._native.count(arguments.key(key), read_level(level)).wait()

    def fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> Dict[bytes, bytes]:
        """The fields of a map; none where the key holds nothing. `get` shows them as JSON text."""
        return self._native.fields(arguments.key(key), read_level(level)).wait()

    def text_fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> Dict[str, str]:
        """Returns the fields of a map as text. Raises `Refused` if a name or a value is not UTF-8."""
        return self._native.text_fields(arguments.key(key), read_level(level)).wait()

    def get_field(self, key: Data, name: Data, *, level: Optional[ReadLevel] = None) -> Optional[bytes]:
        """Returns one field of a map, or None. Its cost does not depend on the size of the map."""
        names = [arguments.field(name)]
        found, _, _ = self._native.read_fields(arguments.key(key), names, b"", 0, read_level(level)).wait()
        return found[0][1] if found else None

    def count_fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> int:
        """Returns the number of fields of a map, which is 0 if the key is absent."""
        _, count, _ = self._native.read_fields(arguments.key(key), [], b"", 0, read_level(level)).wait()
        return count

    def scan_fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> Iterator[Tuple[bytes, bytes]]:
        """Yields the fields of a map of any size, sorted by name. It reads them in pages, which are not one snapshot."""
        start: Optional[bytes] = b""
        while start is not None:
            page, _, start = self._native.read_fields(arguments.key(key), [], start, 1000, read_level(level)).wait()
            yield from page

    def run(
        self,
        key: Data,
        operation: Operation[T],
        *,
        ttl: Optional[Time] = None,
        read: Optional[ReadLevel] = None,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> T:
        """Runs an operation from `meridian.collections` on a set, a sorted set or a list.

        ttl: for a write, replaces the TTL of the key.
        read: the level of a read.
        """
        writing = options.writing(ttl=ttl, level=level, op_id=op_id)
        call = self._native.run(arguments.key(key), operation.request, read_level(read), writing)
        count, members = call.wait()
        return operation.decode(count, members)

    def scan_members(self, key: Data, *, level: Optional[ReadLevel] = None) -> Iterator[Tuple[bytes, float]]:
        """Yields the members of a set, a sorted set or a list of any size, with their scores. The pages are not one snapshot."""
        start: Optional[bytes] = b""
        while start is not None:
            page, start = self._native.member_page(arguments.key(key), start, 1000, read_level(level)).wait()
            yield from page

    def put_fields(
        self,
        key: Data,
        fields: Mapping[AnyKey, Data],
        *,
        ttl: Optional[Time] = None,
        overwrite: bool = False,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> int:
        """Gives fields of a map their values, and returns how many are new. Zones may write different fields at once.

        ttl: how long the whole map stays; without it, it keeps its time.
        overwrite: all else that the key holds goes.
        """
        values = [(arguments.field(name), arguments.value(value)) for name, value in fields.items()]
        writing = options.writing(ttl=ttl, overwrite=overwrite, level=level, op_id=op_id)
        return self._native.write_fields(arguments.key(key), values, writing).wait()

    def delete_fields(
        self, key: Data, *names: Data, level: Optional[WriteLevel] = None, op_id: Optional[str] = None
    ) -> int:
        """Removes fields of a map, and returns how many were there. The last takes the key with it."""
        values = [(arguments.field(name), None) for name in names]
        writing = options.writing(level=level, op_id=op_id)
        return self._native.write_fields(arguments.key(key), values, writing).wait()

    def add_to_field(
        self,
        key: Data,
        name: Data,
        by: int = 1,
        *,
        min: Optional[int] = None,
        max: Optional[int] = None,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> int:
        """Adds to the number of a field, and returns the sum. What all zones add sums up."""
        writing = options.writing(level=level, op_id=op_id)
        call = self._native.add_to_field(arguments.key(key), arguments.field(name), by, (min, max), writing)
        return call.wait()

    def update(
        self, key: Data, change: Callable[[Entry], Said], *, keep_ttl: bool = True, op_id: Optional[str] = None
    ) -> Optional[Written]:
        """Reads a key, passes its entry to `change`, and replaces all versions that were read with the result.

        `change` is an ordinary function, and is called again if another write comes first. It returns a value,
        `Put(value, ttl)`, `None` to delete the key, or the entry itself to keep it. In that case, this returns `None`.

        keep_ttl: whether a plain value expires when the current one would have. `False` removes the TTL.
        op_id: that of an error with an unknown outcome. If the earlier call has taken effect, this one raises
            `AlreadyApplied` without calling `change`.
        """
        written = self._native.update(arguments.key(key), asked(change, keep_ttl), op_id).wait()
        return None if written is None else written_of(written)

    def scan(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        keys_only: bool = False,
        conflicts_only: bool = False,
        level: Optional[ReadLevel] = None,
        limit: Optional[int] = None,
        descending: bool = False,
    ) -> Scan:
        """Returns up to `limit` entries with `prefix` in key order, from `start` on and before `end`.

        A map or collection that is too large for one value has no contents, and is not `complete`.
        """
        keys = options.key_range(prefix, start, end)
        limit = options.scan_limit(limit)
        scanning = options.Scanning(keys, keys_only, conflicts_only, read_level(level), limit, bool(descending))
        return Scan(_native.Feed.entries(self._native, scanning))

    def query(self, index: str, *values: FieldValue, **given: Unpack[QueryOptions]) -> Scan:
        """Returns the entries whose leading indexed fields have `values`, in the order of the index.

        `start` (inclusive) and `end` (exclusive) bound the next field, and `tag` selects one hash tag. With `invalid`, returns
        the entries that cannot be indexed. The other options are those of `scan`.
        """
        return Scan(_native.query_index(self._native, indexes.query(index, values, given)))

    def create_index(self, name: str, *fields: str, prefix: str = "") -> None:
        """Indexes the keys with `prefix` by fields such as `"total:number"`, and waits until the index is built.

        In `prefix`, `{*}` stands for any hash tag. The call also succeeds if the index exists with the same definition.
        """
        _native.create_index(self._native, indexes.index_name(name), prefix, list(fields)).wait()

    def list_indexes(self) -> List[IndexInfo]:
        """Returns the indexes of the keyspace, in the order of their names."""
        return [IndexInfo(*listed) for listed in _native.list_indexes(self._native).wait()]

    def drop_index(self, name: str) -> None:
        """Drops an index, if it exists."""
        _native.drop_index(self._native, indexes.index_name(name)).wait()

    def parts(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        per_shard: int = 1,
        moment: Moment = "required",
        conflicts: Conflicts = "refuse",
    ) -> Parts:
        """The keys that begin so, in parts that can be pickled and read side by side: rows, or batches of Arrow.

        per_shard: so many parts for each shard at most.
        moment: whether all are of one point in time. "required": reading raises `ViewLost` where that cannot be kept;
        "preferred": it warns with `MomentLost` and reads on; "any": what the nearest replica holds as it is read.
        conflicts: of a key with several versions "refuse" raises `KeyInConflict`; "newest" has the one written last,
        "all" a row for each.
        """
        how = reading((prefix, start, end), per_shard, moment, conflicts)
        opened = _native.open_parts(self._native, how.range, how.per_shard, how.moment).wait()
        return parts_of(self._native, opened, how)

    def cached(self, bytes: int, *, max_age: Time = 1, prefix: Data = b"") -> Cache:
        """A cache of so many bytes: what it has read is answered from memory until the zone says that it has changed.

        max_age: a write is shown after this time at the latest, whatever fails; one of this client at once.
        prefix: only keys that begin so are kept, and the right to read those is enough.
        """
        cache = Cache(self._native, bytes, max_age, prefix)
        cache._native.begun().wait()
        return cache

    def watch(self, prefix: Data = b"", *, key: Optional[Data] = None, after: Optional[str] = None) -> Watch:
        """Returns the writes to the keys with `prefix`, or to one `key`, from now on or `after` a revision.

        Each write is delivered once. To keep a copy of the keys, use `follow` or `watch_states`.
        """
        return Watch(_native.Feed.changes(self._native, options.watched(prefix, key), after, False))

    def watch_states(
        self, prefix: Data = b"", *, key: Optional[Data] = None, after: Optional[str] = None
    ) -> StateWatch:
        """Like `watch`, but each change has the resulting state of its key, with all siblings.

        A state is sent again if it needs a correction, for example after the watch has moved to another zone.
        """
        return StateWatch(_native.Feed.changes(self._native, options.watched(prefix, key), after, True))

    def follow(self, prefix: Data = b"") -> Follow:
        """Returns all entries with `prefix`, and then the state of each key that changes, without a gap."""
        return Follow(_native.Feed.follow(self._native, arguments.data(prefix, "a prefix")))

    def lock(self, name: Data, *, ttl: Time = 10, wait: Time = 30) -> Lock:
        """A lock in a `sync` keyspace, which one process holds at a time: `with keyspace.lock("cron"): …`

        ttl: how long it stands when its holder is gone.
        wait: how long to wait while another holds it; 0: not at all.
        """
        times = arguments.millis(ttl, "a ttl"), arguments.millis(wait, "a wait", least=0)
        return Lock(self._native, arguments.data(name, "a name"), *times)

    def transaction(
        self,
        *,
        timeout: Optional[Time] = None,
        operations_max: int = 128,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> Transaction:
        """Returns a transaction for `with keyspace.transaction() as txn: …`, which commits at the end of the block.

        It raises `TransactionConflict` after a conflict, whereas `transact` starts again. Both take the same options.
        """
        duration_ms = None if timeout is None else arguments.millis(timeout, "a timeout")
        operations = arguments.number(operations_max, "operations_max")
        native = _native.Transaction(self._native, operations, duration_ms, write_level(level), op_id)
        return Transaction(native, is_retry=op_id is not None)

    def transact(
        self,
        body: Callable[[Transaction], T],
        *,
        timeout: Optional[Time] = None,
        operations_max: int = 128,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> T:
        """Runs `body` in a transaction, commits it, and returns the result of `body`.

        After a conflict, `body` runs again, so it should have no side effects.

        timeout: the time limit for all attempts. The default is 10 seconds, apart from waits for a rate limit.
        operations_max: the most keys and ranges that the transaction may read and write.
        level: the number of zones that must have all of its writes.
        op_id: that of an error with an unknown outcome. If the earlier call has committed, this one raises
            `AlreadyApplied`.
        """
        attempts = Attempts(timeout)
        while True:
            try:
                with self.transaction(
                    timeout=attempts.timeout, operations_max=operations_max, level=level, op_id=op_id
                ) as txn:
                    attempts.begin(txn._native)
                    result = body(txn)
                    if inspect.iscoroutine(result):
                        result.close()
                        raise TypeError("body is a coroutine function: use meridian.aio, or an ordinary function")
                return result
            except TransactionConflict as conflict:
                time.sleep(attempts.wait_after(conflict))

    def view(self) -> View:
        """The whole keyspace at one point in time: `with keyspace.view() as view: …`"""
        return View(self._native)

    def session(self, token: Optional[str] = None) -> Session:
        """The same keyspace for somebody who is to see his own writes, in whatever zone.

        With the token of an earlier session it goes on where that was.
        """
        return Session(self._native.session(token))

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name!r}>"


class Session(Keyspace):
    """A keyspace for somebody who is to see his own writes, in whatever zone and process his next request arrives."""

    @property
    def token(self) -> str:
        """What he has seen and written, as text for a cookie or a header.

        `keyspace.session(token)` goes on from there.
        """
        return self._native.token or ""


class Client(Keyspace):
    """A connection to a cluster, and its keyspace `default`; `client["carts"]` is another one.

    Make one for the process: threads share it. `with` closes it.
    """

    def __getitem__(self, keyspace: str) -> Keyspace:
        return Keyspace(self._native.keyspace(arguments.name(keyspace)))

    def create_keyspace(self, name: str, **given: Unpack[KeyspaceOptions]) -> Keyspace:
        """Creates a keyspace and returns it. Raises `AlreadyExists` if the name is taken.

        The arguments are the options of `kv keyspace create`, such as `mode="sync"` or `max_size=10 << 30`.
        """
        _native.create_keyspace(self._native, arguments.name(name), keyspace_settings(given)).wait()
        return self[name]

    def alter_keyspace(self, name: str, **given: Unpack[KeyspaceOptions]) -> None:
        """Changes the given options of a keyspace in one step. A change that moves data continues in the background."""
        _native.alter_keyspace(self._native, arguments.name(name), keyspace_settings(given)).wait()

    def list_keyspaces(self) -> List[KeyspaceInfo]:
        """Returns the name, mode and number of shards of each keyspace."""
        return [KeyspaceInfo(*listed) for listed in _native.list_keyspaces(self._native).wait()]

    def delete_keyspace(self, name: str, *, missing_ok: bool = False) -> None:
        """Permanently deletes a keyspace and its data. Raises `NotFound` for an unknown name, unless `missing_ok` is set."""
        _native.delete_keyspace(self._native, arguments.name(name), missing_ok).wait()

    def close(self) -> None:
        """Ends it, with all of its keyspaces."""
        self._native.close()

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()


def connect(
    *endpoints: options.Endpoints,
    zone: Optional[str] = None,
    keyspace: str = "default",
    timeout: Optional[Time] = None,
    stay_in_zone: bool = False,
    forward: bool = False,
    via_endpoint: bool = False,
    cert: Optional[File] = None,
    ca: Optional[File] = None,
    user: Optional[str] = None,
    password: Optional[str] = None,
) -> Client:
    """Finds a cluster by some of its nodes, "HOST:PORT", or a list of them. The others are learned.

    Without any: by those in KV_ENDPOINTS, or else by 127.0.0.1:7400.

    zone: the preferred zone, by default that of the nearest endpoint.
        The client fails over if that zone cannot serve a request.
    keyspace: the one that the client itself stands for.
    timeout: the time limit of each call, including this one and all retries. The default is 5 seconds, apart from
        waits for a rate limit.
    stay_in_zone: disables failover to other zones.
    forward: where a zone only mirrors a keyspace, its nodes forward what is for the home zone.
    via_endpoint: sends all calls through the endpoints, such as a load balancer.
    cert, ca: a certificate of one's own, and that of the CA, to speak TLS.
    user, password: in whose name calls are made. Nodes take a password by TLS, or on their own machine.
    """
    settings = options.settings(
        endpoints,
        zone=zone,
        keyspace=keyspace,
        timeout=timeout,
        stay_in_zone=stay_in_zone,
        forward=forward,
        via_endpoint=via_endpoint,
        cert=cert,
        ca=ca,
        login=options.login(user, password),
    )
    return Client(_native.connect(settings).wait())
