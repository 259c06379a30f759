"""Sets, sorted sets and lists."""

import threading

from cluster import ClusterTest, ensure_keyspace

import meridian
from meridian.collections import lists, sets, sorted_sets


class Collections(ClusterTest):
    def test_a_set_has_each_member_once(self) -> None:
        key = self.key()
        self.assertEqual(self.kv.run(key, sets.add("b", "a", "b", b"\xff"), ttl=60), 3)
        self.assertEqual(self.kv.run(key, sets.remove(b"\xff", "none")), 1)
        self.assertEqual((self.kv.run(key, sets.contains("a")), self.kv.run(key, sets.contains("c"))), (True, False))
        self.assertEqual(self.kv.run(key, sets.members()), [b"a", b"b"])
        entry = self.kv.get(key)
        self.assertEqual(entry.text, '["a","b"]')
        self.assertIsNotNone(entry.ttl)
        self.assertEqual(self.kv.run(key, sets.remove("a", "b")), 2)
        self.assertFalse(self.kv.get(key))

    def test_a_sorted_set_is_ordered_by_score(self) -> None:
        key = self.key()
        self.assertEqual(self.kv.run(key, sorted_sets.add({"a": 3, "b": 1, "c": 2})), 3)
        self.assertEqual(self.kv.run(key, sorted_sets.increment("b", 2.5)), 3.5)
        self.assertEqual(self.kv.run(key, sorted_sets.by_rank(0, 1, reverse=True)), [(b"b", 3.5), (b"a", 3)])
        self.assertEqual(self.kv.run(key, sorted_sets.by_score(2.5, limit=1)), [(b"a", 3)])
        self.assertEqual([self.kv.run(key, sorted_sets.rank(member)) for member in "cbx"], [0, 2, None])
        self.assertEqual(self.kv.run(key, sorted_sets.remove_by_score(None, 3)), 2)
        self.assertEqual(self.kv.run(key, sorted_sets.count()), 1)

    def test_a_waiting_pop_receives_a_later_member(self) -> None:
        ensure_keyspace("queues", "--mode", "sync")
        key, popped, queues = self.key(), [], self.connect(keyspace="queues")
        waiter = threading.Thread(target=lambda: popped.extend(queues.run(key, sorted_sets.pop_max(wait=30))))
        waiter.start()
        queues.run(key, sorted_sets.add({"job": 2, "other": 1}))
        waiter.join()
        self.assertEqual(popped, [(b"job", 2)])
        self.assertEqual(queues.run(key, sorted_sets.pop_min()), [(b"other", 1)])
        queues.run(key, sets.add("a", "b"))
        self.assertEqual(sorted(queues.run(key, sets.pop_random(5))), [b"a", b"b"])

    def test_a_large_list_is_scanned_in_order(self) -> None:
        key, elements = self.key(), [str(number).encode() for number in range(1500)]
        for first in range(0, 1500, 500):
            self.kv.run(key, lists.push_back(*elements[first : first + 500]))
        self.assertEqual([element for element, _ in self.kv.scan_members(key)], elements)
        self.kv.run(key, lists.trim(1000, 1002))
        self.kv.run(key, lists.replace(-1, "last"))
        self.assertEqual(self.kv.run(key, lists.remove("1000")), 1)
        self.assertEqual(self.kv.run(key, lists.elements()), [b"1001", b"last"])

    def test_invalid_operations_are_rejected(self) -> None:
        key = self.key()
        self.kv.run(key, lists.push_back("a"))
        for operation, reason in [
            (sets.add("a"), "WRONG_TYPE"),
            (sorted_sets.count(), "WRONG_TYPE"),
            (sorted_sets.add({"a": float("nan")}), "INVALID_ARGUMENT"),
            (lists.replace(5, "b"), "OUT_OF_RANGE"),
            (lists.pop_front(), "POP_NOT_ALLOWED"),
            (sorted_sets.pop_min(), "POP_NOT_ALLOWED"),
        ]:
            with self.assertRaises(meridian.MeridianError) as rejected:
                self.kv.run(key, operation)
            self.assertEqual(rejected.exception.reason, reason)
        self.assertEqual(self.kv.run(key, lists.elements()), [b"a"])
