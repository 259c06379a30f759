"""Maps: fields of one key."""

from cluster import ClusterTest

import meridian


class Maps(ClusterTest):
    def test_fields_come_and_go_one_by_one(self) -> None:
        key = self.key()
        self.assertEqual(self.kv.put_fields(key, {"city": "Rome", "raw": b"\xff"}, ttl=60), 2)
        self.assertEqual(self.kv.add_to_field(key, "visits", 2), 2)
        self.assertEqual(self.kv.fields(key), {b"city": b"Rome", b"raw": b"\xff", b"visits": b"2"})
        self.assertEqual(self.kv.delete_fields(key, "raw", "none"), 1)
        entry = self.kv.get(key)
        self.assertEqual(entry.text, '{"city":"Rome","visits":"2"}')
        self.assertIsNotNone(entry.ttl)
        self.kv.delete(key)
        self.assertEqual(self.kv.fields(key), {})

    def test_a_value_has_no_fields(self) -> None:
        key = self.key()
        self.kv.put(key, "text")
        for call in (lambda: self.kv.fields(key), lambda: self.kv.put_fields(key, {"a": "1"})):
            with self.assertRaises(meridian.MeridianError) as refused:
                call()
            self.assertEqual(refused.exception.reason, "WRONG_TYPE")
        self.assertEqual(self.kv.put_fields(key, {"a": "1"}, overwrite=True), 1)
