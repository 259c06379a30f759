"""TTLs in puts, updates and transactions, and the other writes of a transaction."""

from datetime import timedelta

from cluster import ClusterTest

import meridian

HOUR = 3600


class Ttls(ClusterTest):
    def has_ttl(self, name="key"):
        ttl = self.kv.get(self.key(name)).ttl
        return ttl is not None and timedelta(minutes=30) < ttl <= timedelta(hours=1, seconds=5)

    def test_a_write_keeps_the_ttl_only_on_request(self):
        key = self.key()
        for write in (
            lambda **options: self.kv.put(key, "new", **options),
            lambda **options: self.kv.put(key, "new", if_value="old", **options),
            lambda **options: self.kv.update(key, lambda _: "new", **options),
            lambda **options: self.kv.transact(lambda txn: txn.put(key, "new", **options)),
        ):
            for keep_ttl in (True, False):
                self.kv.put(key, "old", ttl=HOUR)
                write(keep_ttl=keep_ttl)
                self.assertEqual((self.kv.get(key).text, self.has_ttl()), ("new", keep_ttl))

    def test_an_update_keeps_the_ttl_by_default(self):
        key = self.key()
        self.kv.put(key, "old", ttl=HOUR)
        self.kv.update(key, lambda _: "new")
        self.assertEqual((self.kv.get(key).text, self.has_ttl()), ("new", True))

    def test_a_new_ttl_and_keep_ttl_cannot_be_combined(self):
        self.assertRaisesRegex(ValueError, "keep_ttl", self.kv.put, self.key(), "1", ttl=1, keep_ttl=True)
        with self.kv.transaction() as txn:
            self.assertRaisesRegex(ValueError, "keep_ttl", txn.put, self.key(), "1", ttl=1, keep_ttl=True)

    def test_get_many_returns_ttls(self):
        self.kv.put(self.key(), "1", ttl=HOUR)
        self.assertIsNotNone(self.kv.get_many([self.key()])[0].ttl)

    def test_a_transaction_writes_ttls_counters_and_fields(self):
        session, hits, user = names = [self.key(name) for name in ("session", "hits", "user")]
        self.kv.put_fields(user, {"name": "Ada", "zip": "1"})
        with self.kv.transaction() as txn:
            txn.put(session, "s", ttl=HOUR)
            txn.add(hits, 2)
            txn.expire(hits, HOUR)
            txn.put_fields(user, {"city": "Rome"}, ttl=HOUR)
            txn.add_to_field(user, "visits")
            txn.delete_fields(user, "zip")
            seen = txn.text_fields(user)
        self.assertEqual(seen, {"name": "Ada", "city": "Rome", "visits": "1"})
        self.assertEqual((self.kv.text_fields(user), self.kv.count(hits, level="linearizable")), (seen, 2))
        self.assertTrue(all(self.has_ttl(name.removeprefix(self.prefix)) for name in names))

    def test_a_transaction_with_a_write_of_the_wrong_type_has_no_effect(self):
        self.kv.put(self.key("text"), "text")
        with self.assertRaises(meridian.Refused), self.kv.transaction() as txn:
            txn.put(self.key(), "1")
            txn.put_fields(self.key("text"), {"a": "1"})
        self.assertFalse(self.kv.get(self.key()))
