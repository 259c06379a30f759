"""The client, and what can be done to the keys of a keyspace. Names, arguments and defaults are those of `meridian`."""

from __future__ import annotations

import asyncio
from types import TracebackType
from typing import TYPE_CHECKING, AsyncIterator, Awaitable, Callable, Dict, Generator, Iterable, List, Mapping, Optional, Sequence, Tuple, Type, TypeVar

from .. import _native, arguments, indexes, options
from ..arguments import AnyKey, Data, File, Time
from ..collections import Operation
from ..errors import TransactionConflict, check_all_written
from ..indexes import FieldValue, IndexInfo, QueryOptions
from ..keyspaces import KeyspaceInfo, KeyspaceOptions, keyspace_settings
from ..levels import ReadLevel, WriteLevel, read_level, write_level
from ..locks import Held
from ..options import Seen
from ..parts import Conflicts, Moment, Parts, parts_of, reading
from ..results import Entry, Written, entry_of, written_of
from ..transactions import Attempts
from ..updates import Said, asked
from .cache import Cache
from .feeds import Follow, Scan, StateWatch, Watch
from .locks import Lock
from .transactions import Transaction, View
from .waiting import answered

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")


class Keyspace:
    """The keys of one keyspace: see `meridian.Keyspace`."""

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

    async def get(self, key: Data, *, level: Optional[ReadLevel] = None) -> Entry:
        """What a key holds. An absent key is no error: its entry is false."""
        return entry_of(await answered(self._native.get(arguments.key(key), read_level(level))))

    async def get_many(self, keys: Iterable[Data], *, level: Optional[ReadLevel] = None) -> List[Entry]:
        """What many keys hold, in their order; not one point in time: see `view`."""
        wanted = arguments.keys(keys)
        return [entry_of(facts) for facts in await answered(self._native.get_many(wanted, read_level(level)))]

    async def put(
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
        """Stores a value, in place of the one there is. The arguments are those of `meridian.Keyspace.put`."""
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
        return written_of(await answered(self._native.put(arguments.key(key), arguments.value(value), writing)))

    async def put_many(self, values: Mapping[AnyKey, Data], *, ttl: Optional[Time] = None) -> None:
        """Stores many values; not as one: see `transact`. Raises `NotAllWritten`."""
        pairs = arguments.pairs(values)
        check_all_written(await answered(self._native.write_many(pairs, options.writing(ttl=ttl))), len(pairs))

    async def delete(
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
        return written_of(await answered(self._native.delete(arguments.key(key), writing)))

    async def delete_if_exists(self, key: Data) -> bool:
        """Deletes all versions of a key that this zone has, and returns whether the key existed."""
        return await answered(self._native.delete_if_exists(arguments.key(key)))

    async def delete_prefix(self, prefix: Data) -> int:
        """Deletes the keys that start with a prefix, and returns their number."""
        return await answered(self._native.delete_prefix(arguments.data(prefix, "a prefix")))

    async def count_keys(self, prefix: Data = b"", *, level: Optional[ReadLevel] = None) -> int:
        """Counts the keys that start with a prefix. It scans them, so the time grows with their number."""
        return await answered(self._native.count_keys(arguments.data(prefix, "a prefix"), read_level(level)))

    async def delete_many(self, keys: Iterable[Data]) -> None:
        """Removes many keys; not as one: see `transact`. Raises `NotAllWritten`."""
        gone = [(key, None) for key in dict.fromkeys(arguments.keys(keys))]
        check_all_written(await answered(self._native.write_many(gone, options.writing())), len(gone))

    async def expire(self, key: Data, ttl: Optional[Time], *, level: Optional[WriteLevel] = None) -> bool:
        """Gives what a key holds another time to live; `None`: it stays. Returns whether there was anything."""
        return await answered(self._native.expire(arguments.key(key), options.writing(ttl=ttl, level=level)))

    async def add(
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
        return await answered(self._native.add(arguments.key(key), by, (min, max), writing))

    async def count(self, key: Data, *, level: Optional[ReadLevel] = None) -> int:
        """A number; 0 where the key holds nothing."""
        return await answered(self._native.count(arguments.key(key), read_level(level)))

    async def fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> Dict[bytes, bytes]:
        """The fields of a map; none where the key holds nothing. `get` shows them as JSON text."""
        return await answered(self._native.fields(arguments.key(key), read_level(level)))

    async def text_fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> Dict[str, str]:
        """Returns the fields of a map as text. Raises `Refused` if a name or a value is not UTF-8."""
        return await answered(self._native.text_fields(arguments.key(key), read_level(level)))

    async def get_field(self, key: Data, name: Data, *, level: Optional[ReadLevel] = None) -> Optional[bytes]:
        """Returns one field of a map, or None. Its cost does not depend on the size of the map."""
        names = [arguments.field(name)]
        found, _, _ = await answered(self._native.read_fields(arguments.key(key), names, b"", 0, read_level(level)))
        return found[0][1] if found else None

    async def count_fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> int:
        """Returns the number of fields of a map, which is 0 if the key is absent."""
        _, count, _ = await answered(self._native.read_fields(arguments.key(key), [], b"", 0, read_level(level)))
        return count

    async def scan_fields(self, key: Data, *, level: Optional[ReadLevel] = None) -> AsyncIterator[Tuple[bytes, bytes]]:
        """Yields the fields of a map of any size, sorted by name. It reads them in pages, which are not one snapshot."""
        start: Optional[bytes] = b""
        while start is not None:
            page, _, start = await answered(self._native.read_fields(arguments.key(key), [], start, 1000, read_level(level)))
            for field in page:
                yield field

    async def run(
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
        count, members = await answered(call)
        return operation.decode(count, members)

    async def scan_members(self, key: Data, *, level: Optional[ReadLevel] = None) -> AsyncIterator[Tuple[bytes, float]]:
        """Yields the members of a set, a sorted set or a list of any size, with their scores. The pages are not one snapshot."""
        start: Optional[bytes] = b""
        while start is not None:
            page, start = await answered(self._native.member_page(arguments.key(key), start, 1000, read_level(level)))
            for member in page:
                yield member

    async def put_fields(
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
        return await answered(self._native.write_fields(arguments.key(key), values, writing))

    async def delete_fields(
        self, key: Data, *names: Data, level: Optional[WriteLevel] = None, op_id: Optional[str] = None
    ) -> int:
        """Removes fields of a map, and returns how many were there. The last takes the key with it."""
        values = [(arguments.field(name), None) for name in names]
        writing = options.writing(level=level, op_id=op_id)
        return await answered(self._native.write_fields(arguments.key(key), values, writing))

    async def add_to_field(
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
        return await answered(call)

    async def update(
        self, key: Data, change: Callable[[Entry], Said], *, keep_ttl: bool = True, op_id: Optional[str] = None
    ) -> Optional[Written]:
        """Reads a key, passes its entry to `change`, and replaces all versions that were read with the result.

        `change` is an ordinary function, and is called again if another write comes first. It returns a value,
        `Put(value, ttl)`, `None` to delete the key, or the entry itself to keep it. In that case, this returns `None`.

        keep_ttl: whether a plain value expires when the current one would have. `False` removes the TTL.
        op_id: that of an error with an unknown outcome. If the earlier call has taken effect, this one raises
            `AlreadyApplied` without calling `change`.
        """
        written = await answered(self._native.update(arguments.key(key), asked(change, keep_ttl), op_id))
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
        """The entries whose keys begin so, in order: `async for entry in keyspace.scan("cart/"): …`"""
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

    async def create_index(self, name: str, *fields: str, prefix: str = "") -> None:
        """Indexes the keys with `prefix` by fields such as `"total:number"`, and waits until the index is built.

        In `prefix`, `{*}` stands for any hash tag. The call also succeeds if the index exists with the same definition.
        """
        await answered(_native.create_index(self._native, indexes.index_name(name), prefix, list(fields)))

    async def list_indexes(self) -> List[IndexInfo]:
        """Returns the indexes of the keyspace, in the order of their names."""
        return [IndexInfo(*listed) for listed in await answered(_native.list_indexes(self._native))]

    async def drop_index(self, name: str) -> None:
        """Drops an index, if it exists."""
        await answered(_native.drop_index(self._native, indexes.index_name(name)))

    async def parts(
        self,
        prefix: Data = b"",
        *,
        start: Data = b"",
        end: Data = b"",
        per_shard: int = 1,
        moment: Moment = "required",
        conflicts: Conflicts = "refuse",
    ) -> Parts:
        """The keys that begin so, in parts. Reading one holds up its thread: that is for workers."""
        how = reading((prefix, start, end), per_shard, moment, conflicts)
        opened = await answered(_native.open_parts(self._native, how.range, how.per_shard, how.moment))
        return parts_of(self._native, opened, how)

    async def cached(self, bytes: int, *, max_age: Time = 1, prefix: Data = b"") -> Cache:
        """A cache of so many bytes: what it has read is answered from memory until the zone says that it has changed."""
        cache = Cache(self._native, bytes, max_age, prefix)
        await answered(cache._native.begun())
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
        """A lock in a `sync` keyspace, which one process holds at a time: `async with keyspace.lock("cron"): …`"""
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
        """Returns a transaction for `async with keyspace.transaction() as txn: …`, which commits at the end of the block.

        It raises `TransactionConflict` after a conflict, whereas `transact` starts again. Both take the same options.
        """
        duration_ms = None if timeout is None else arguments.millis(timeout, "a timeout")
        operations = arguments.number(operations_max, "operations_max")
        native = _native.Transaction(self._native, operations, duration_ms, write_level(level), op_id)
        return Transaction(native, is_retry=op_id is not None)

    async def transact(
        self,
        body: Callable[[Transaction], Awaitable[T]],
        *,
        timeout: Optional[Time] = None,
        operations_max: int = 128,
        level: Optional[WriteLevel] = None,
        op_id: Optional[str] = None,
    ) -> T:
        """Awaits `body` in a transaction, commits it, and returns the result of `body`.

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
                async with self.transaction(
                    timeout=attempts.timeout, operations_max=operations_max, level=level, op_id=op_id
                ) as txn:
                    attempts.begin(txn._native)
                    result = await body(txn)
                return result
            except TransactionConflict as conflict:
                await asyncio.sleep(attempts.wait_after(conflict))

    def view(self) -> View:
        """The whole keyspace at one point in time: `async with keyspace.view() as view: …`"""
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

    `async with` closes it.
    """

    def __getitem__(self, keyspace: str) -> Keyspace:
        return Keyspace(self._native.keyspace(arguments.name(keyspace)))

    async def create_keyspace(self, name: str, **given: Unpack[KeyspaceOptions]) -> Keyspace:
        """Creates a keyspace and returns it. Raises `AlreadyExists` if the name is taken.

        The arguments are the options of `kv keyspace create`, such as `mode="sync"` or `max_size=10 << 30`.
        """
        await answered(_native.create_keyspace(self._native, arguments.name(name), keyspace_settings(given)))
        return self[name]

    async def alter_keyspace(self, name: str, **given: Unpack[KeyspaceOptions]) -> None:
        """Changes the given options of a keyspace in one step. A change that moves data continues in the background."""
        await answered(_native.alter_keyspace(self._native, arguments.name(name), keyspace_settings(given)))

    async def list_keyspaces(self) -> List[KeyspaceInfo]:
        """Returns the name, mode and number of shards of each keyspace."""
        return [KeyspaceInfo(*listed) for listed in await answered(_native.list_keyspaces(self._native))]

    async def delete_keyspace(self, name: str, *, missing_ok: bool = False) -> None:
        """Permanently deletes a keyspace and its data. Raises `NotFound` for an unknown name, unless `missing_ok` is set."""
        await answered(_native.delete_keyspace(self._native, arguments.name(name), missing_ok))

    def close(self) -> None:
        """Ends it, with all of its keyspaces."""
        self._native.close()

    async def __aenter__(self) -> Client:
        return self

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        self.close()


class Connecting(Client):
    """A client that is to be: `await` it, or enter it by `async with`.

    Used as it is, its first call connects, and holds up the event loop meanwhile.
    """

    def __init__(self, settings: options.Settings) -> None:
        super().__init__(_native.unconnected(settings))
        self._settings = settings
        self._client: Optional[Client] = None

    async def _connect(self) -> Client:
        return Client(await answered(_native.connect(self._settings)))

    def __await__(self) -> Generator[object, None, Client]:
        return self._connect().__await__()

    async def __aenter__(self) -> Client:
        self._client = await self._connect()
        return self._client

    async def __aexit__(
        self, kind: Optional[Type[BaseException]], error: Optional[BaseException], trace: Optional[TracebackType]
    ) -> None:
        if self._client is not None:
            self._client.close()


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
) -> Connecting:
    """Finds a cluster: `async with connect("127.0.0.1:7400") as kv: …`

    The arguments are those of `meridian.connect`.
    """
    return Connecting(
        options.settings(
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
    )
