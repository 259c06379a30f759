"""Bounded counters, contended keys, op ids, collections in transactions and descending scans."""

import uuid
from concurrent.futures import ThreadPoolExecutor

from cluster import EAST, PATIENCE_S, RUN, SOUTH, WEST, ClusterTest, kv

import meridian
from meridian.collections import lists, sets, sorted_sets

SHOP = f"shop-{RUN}"


class MultiSite(ClusterTest):
    @classmethod
    def setUpClass(cls):
        kv("keyspace", "create", SHOP, "--mode", "sync", "--shards", "2")
        cls.addClassCleanup(kv, "keyspace", "delete", SHOP, "--yes")
        super().setUpClass()
        cls.shop = cls.kv[SHOP]

    def in_every_zone(self, work):
        shops = [self.connect(zone=zone)[SHOP] for zone in (EAST, WEST, SOUTH)] * 2
        with ThreadPoolExecutor(len(shops)) as pool:
            return list(pool.map(work, shops, range(len(shops))))

    def test_buyers_in_three_zones_store_one_order_for_each_item(self):
        self.shop.add(self.key("stock"), 20)

        def take_and_order(txn):
            txn.add(self.key("stock"), -1, min=0)
            txn.put(self.key(f"order/{uuid.uuid4()}"), "lamp")

        def buy(shop, _):
            with self.assertRaises(meridian.OutOfBounds) as sold_out:
                for _ in range(21):
                    shop.transact(take_and_order, timeout=PATIENCE_S)
            return sold_out.exception.value

        self.assertEqual(self.in_every_zone(buy), [0] * 6)
        self.assertEqual(len(list(self.shop.scan(self.key("order/")))), 20)

    def test_a_bound_rejects_an_increment_and_reports_the_value(self):
        self.assertEqual(self.shop.add(self.key(), 3, max=3), 3)
        self.assertEqual(self.shop.add_to_field(self.key("map"), "lamps", 2, min=0), 2)

        with self.assertRaises(meridian.OutOfBounds) as counter:
            self.shop.add(self.key(), 1, max=3)
        with self.assertRaises(meridian.OutOfBounds) as field:
            self.shop.transact(lambda txn: txn.add_to_field(self.key("map"), "lamps", -3, min=0))
        self.assertEqual((counter.exception.value, field.exception.value, field.exception.effect), (3, 2, "none"))
        self.assertEqual(self.shop.fields(self.key("map")), {b"lamps": b"2"})

    def test_bounds_that_cannot_be_enforced_are_rejected(self):
        with self.assertRaisesRegex(meridian.InvalidArgument, "sync"):
            self.kv.add(self.key(), -1, min=0)
        with self.assertRaises(meridian.InvalidArgument):
            self.shop.add(self.key(), 1, min=2, max=1)

    def test_updates_and_transactions_of_one_key_from_three_zones_all_succeed(self):
        def increment(shop, _):
            for _ in range(3):
                shop.update(self.key(), lambda entry: str(int(entry.text or 0) + 1))
                shop.transact(lambda txn: txn.put(self.key(), str(int(txn.get(self.key()).text or 0) + 1)), timeout=PATIENCE_S)

        self.in_every_zone(increment)
        self.assertEqual(self.shop.get(self.key()).text, "36")

    def test_malformed_op_id_is_rejected(self):
        self.assertRaises(ValueError, self.shop.update, self.key("a"), lambda _: "1", op_id="nonsense")

    def test_a_transaction_moves_an_element_between_collections(self):
        self.shop.run(self.key("queue"), lists.push_back("a", "b"))

        def take(txn):
            (job,) = txn.run(self.key("queue"), lists.pop_front())
            txn.change_members(self.key("taken"), sets.add(job))
            txn.change_members(self.key("due"), sorted_sets.add({job: 5}))
            return txn.run(self.key("queue"), lists.elements())

        self.assertEqual(self.shop.transact(take), [b"b"])
        self.assertEqual(self.shop.run(self.key("queue"), lists.elements()), [b"b"])
        self.assertEqual(self.shop.run(self.key("taken"), sets.members()), [b"a"])
        self.assertEqual(self.shop.run(self.key("due"), sorted_sets.score("a")), 5)

    def test_a_transaction_rejects_a_read_that_is_passed_as_a_change(self):
        with self.assertRaises(meridian.InvalidArgument):
            self.shop.transact(lambda txn: txn.change_members(self.key(), sets.members()))

    def test_descending_scans_return_the_newest_keys_first(self):
        keys = [self.key(f"{number:03}") for number in range(250)]
        self.shop.put_many(dict.fromkeys(keys, "1"))

        def names(entries):
            return [entry.key.text for entry in entries]

        def replace_newest(txn):
            txn.delete(keys[-1])
            txn.put(self.key("new"), "1")
            return names(txn.scan(self.prefix, descending=True, limit=3))

        self.assertEqual(names(self.shop.scan(self.prefix, descending=True)), keys[::-1])
        self.assertEqual(names(self.shop.scan(start=keys[5], end=keys[9], descending=True, limit=3)), keys[8:5:-1])
        with self.shop.view() as view:
            self.assertEqual(self.shop.transact(replace_newest), [self.key("new"), keys[-2], keys[-3]])
            self.assertEqual(names(view.scan(self.prefix, descending=True, limit=2)), keys[:-3:-1])

    def test_a_descending_scan_of_conflicts_is_rejected(self):
        with self.assertRaises(meridian.InvalidArgument):
            list(self.kv.scan(self.prefix, descending=True, conflicts_only=True))
