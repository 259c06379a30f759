"""Several keys as one."""

import threading

from cluster import PATIENCE_S, WEST, ClusterTest

import meridian


class Transactions(ClusterTest):
    def test_thirty_buyers_of_twenty_lamps_buy_twenty(self) -> None:
        self.kv.put(self.key("stock"), "20")

        def sell(buyer: int) -> None:
            def body(txn: meridian.Transaction) -> None:
                stock = int(txn.get(self.key("stock")).text or 0)
                if stock:
                    txn.put(self.key("stock"), str(stock - 1))
                    txn.put(self.key(f"order/{buyer}"), "lamp")

            self.kv.transact(body, timeout=PATIENCE_S)

        buyers = [threading.Thread(target=sell, args=(buyer,)) for buyer in range(30)]
        for buyer in buyers:
            buyer.start()
        for buyer in buyers:
            buyer.join()
        self.assertEqual(self.kv.get(self.key("stock")).text, "0")
        self.assertEqual(len(list(self.kv.scan(self.key("order/")))), 20)

    def test_a_transaction_at_level_all_is_in_the_other_zone_when_it_returns(self) -> None:
        keys, west = [self.key(str(number)) for number in range(8)], self.connect(zone=WEST)
        self.kv.transact(lambda txn: [txn.put(key, "1") for key in keys], level="all", timeout=PATIENCE_S)
        self.assertEqual([west.get(key).text for key in keys], ["1"] * 8)

    def test_a_level_that_cannot_be_met_is_rejected_without_effect(self) -> None:
        self.assertRaises(ValueError, self.kv.transaction, level="most")
        with self.assertRaisesRegex(meridian.InvalidArgument, "zones:9"):
            self.kv.transact(lambda txn: txn.put(self.key(), "1"), level=meridian.zones(9))
        self.assertFalse(self.kv.get(self.key()))

    def test_a_block_whose_reads_have_changed_raises_and_does_nothing(self) -> None:
        self.kv.put(self.key("a"), "1")
        with self.assertRaises(meridian.TransactionConflict) as conflict:
            with self.kv.transaction() as txn:
                txn.get(self.key("a"))
                txn.put(self.key("b"), "1")
                self.kv.put(self.key("a"), "2")
        self.assertEqual(conflict.exception.effect, "none")
        self.assertFalse(self.kv.get(self.key("b")))

    def test_an_exception_ends_a_transaction_without_effect(self) -> None:
        def body(txn: meridian.Transaction) -> None:
            txn.put(self.key(), "1")
            raise KeyError("no more lamps")

        with self.assertRaisesRegex(KeyError, "no more lamps"):
            self.kv.transact(body)
        self.assertFalse(self.kv.get(self.key()))

    def test_a_coroutine_as_body_is_refused(self) -> None:
        async def body(txn: meridian.Transaction) -> None:
            txn.put(self.key(), "1")

        with self.assertRaisesRegex(TypeError, "meridian.aio"):
            self.kv.transact(body)  # type: ignore[unused-coroutine]
        self.assertFalse(self.kv.get(self.key()))

    def test_a_transaction_sees_its_own_writes_and_cannot_be_used_after_its_end(self) -> None:
        with self.kv.transaction() as txn:
            txn.put(self.key("a"), "1")
            txn.put(self.key("b"), "2")
            txn.delete(self.key("a"))
            self.assertEqual([entry.text for entry in txn.scan(self.prefix)], ["2"])
        with self.assertRaisesRegex(meridian.InvalidArgument, "has ended"):
            txn.put(self.key("a"), "1")

    def test_a_view_shows_what_was_there_when_it_was_opened(self) -> None:
        self.kv.put(self.key("a"), "1")
        with self.kv.view() as view:
            self.kv.put(self.key("a"), "2")
            self.kv.put(self.key("b"), "2")
            self.assertEqual(view.get(self.key("a")).text, "1")
            self.assertEqual([entry.text for entry in view.scan(self.prefix)], ["1"])
        with self.assertRaisesRegex(RuntimeError, "with block"):
            view.get(self.key("a"))
