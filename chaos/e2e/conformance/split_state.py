"""The client state that must survive a split of a keyspace's shards."""

import meridian
from targets import KEYS_PER_CELL

KEYS = [f"split/{number:02}" for number in range(KEYS_PER_CELL)]


class SplitState:
    """Counters, maps, context tokens, a session token and held locks, all created before a split."""

    def __init__(self, client: meridian.Client):
        self.client = client
        session = client.session()
        for key in KEYS:
            session.put(key, "old")
            client.add(f"{key}/counter", 2)
            client.put_fields(f"{key}/map", {"a": "1", "b": "2"})
        self.token = session.token
        self.entries = [client.get(key) for key in KEYS]
        self.locks = [client.lock(key, ttl=60).acquire() for key in KEYS]

    def check(self) -> str | None:
        """Describes the first item that has not survived, if any."""
        try:
            self.assert_intact()
        except (AssertionError, meridian.MeridianError) as error:
            return repr(error)
        return None

    def assert_intact(self) -> None:
        client = self.client
        session = client.session(self.token)
        for key, entry, lock in zip(KEYS, self.entries, self.locks):
            assert session.get(key).text == "old", "session token"
            client.put(key, "new", context=entry)
            assert list(client.get(key).texts) == ["new"], "context token"
            assert client.add(f"{key}/counter") == 3, "counter"
            assert client.fields(f"{key}/map") == {b"a": b"1", b"b": b"2"}, "map"
            fencing_token = lock.token
            try:
                client.lock(key, wait=0).acquire()
            except meridian.LockHeld:
                lock.release()
            else:
                raise AssertionError("a lock got a second holder")
            with client.lock(key, wait=5) as successor:
                assert successor.token > fencing_token, "fencing token"
