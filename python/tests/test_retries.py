"""However often a call is repeated with its op id, it takes effect once, and reports only what is true."""

import contextlib
import json
import subprocess
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor

from cluster import EAST, NODES, RUN, ClusterTest, address_of_nobody, kv

import meridian


class SoldOut(Exception):
    pass


class Retries(ClusterTest):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.name = f"retries-{RUN}"
        kv("keyspace", "create", cls.name, "--mode", "sync", "--home", EAST, "--shards", "4")
        cls.addClassCleanup(kv, "keyspace", "delete", cls.name, "--yes")

    def setUp(self):
        super().setUp()
        self.shop = self.kv[self.name]
        self.stamp = self.shop.put(self.key("clock"), "").op_id.split("-")[0]

    def op_id(self):
        return f"{self.stamp}-{uuid.uuid4().hex}"

    def invoice(self, txn):
        number = int(txn.get(self.key("next")).text or 0) + 1
        txn.put(self.key(f"invoice/{number}"), "100 EUR")
        txn.put(self.key("next"), str(number))
        return number

    def test_overlapping_calls_from_every_zone_store_one_invoice_and_return_its_number(self):
        zones = [self.connect(zone=zone)[self.name] for zone in NODES]

        def call(space, op_id):
            while True:
                with contextlib.suppress(meridian.OutcomeUnknown, meridian.TransactionConflict):
                    try:
                        return space.transact(self.invoice, op_id=op_id)
                    except meridian.AlreadyApplied as error:
                        self.assertEqual((error.effect, error.op_id), ("applied", op_id))
                        return None

        with ThreadPoolExecutor(len(zones)) as pool:
            for number in range(1, 7):
                op_id = self.op_id()
                results = set(pool.map(call, zones, [op_id] * len(zones)))
                self.assertLessEqual(results, {number, None})
                self.assertIsNone(call(self.shop, op_id))
                self.assertEqual(self.shop.count_keys(self.key("invoice/")), number)

    def test_repeat_does_not_run_its_body(self):
        op_id = self.op_id()
        self.assertEqual(self.shop.transact(self.invoice, op_id=op_id), 1)
        self.assertRaises(meridian.AlreadyApplied, self.shop.transact, self.fail, op_id=op_id)

        op_id = self.op_id()
        self.shop.update(self.key(), lambda _: "1", op_id=op_id)
        self.assertRaises(meridian.AlreadyApplied, self.shop.update, self.key(), self.fail, op_id=op_id)

    def test_body_that_reads_the_effect_of_the_first_call_reports_the_repeat(self):
        def raising():
            raise SoldOut

        for ending in (raising, lambda: "sold out"):
            op_id = self.op_id()

            def body(txn, op_id=op_id, ending=ending):
                first = threading.Thread(target=lambda: self.shop.transact(self.invoice, op_id=op_id))
                first.start()
                first.join()
                return txn.get(self.key("next")) and ending()

            self.assertRaises(meridian.AlreadyApplied, self.shop.transact, body, op_id=op_id)

    def test_error_of_a_first_call_is_its_own(self):
        def body(_):
            raise SoldOut

        self.assertRaises(SoldOut, self.shop.transact, body, op_id=self.op_id())

    def test_retry_that_cannot_read_has_an_unknown_effect(self):
        missing = self.kv[f"missing-{RUN}"]
        for call in (
            lambda op_id: missing.update("key", self.fail, op_id=op_id),
            lambda op_id: missing.transact(lambda txn: txn.get("key"), op_id=op_id),
        ):
            for op_id, effect in ((self.op_id(), "unknown"), (None, "none")):
                with self.assertRaises(meridian.NotFound) as raised:
                    call(op_id)
                self.assertEqual(raised.exception.effect, effect)

    def command(self, *arguments, script=""):
        done = subprocess.run(["kv", "--json", *arguments], input=script, capture_output=True, text=True, check=False)
        return done.returncode, [json.loads(line) for line in (done.stdout + done.stderr).splitlines() if line[0] == "{"]

    def test_repeated_script_prints_what_its_first_attempt_has_read(self):
        self.shop.put(self.key(), "1")
        arguments = ("-k", self.name, "txn", "--op-id", self.op_id())
        for is_repeat in (False, True):
            code, lines = self.command(*arguments, script=f"get {self.key()}\nadd {self.key()} 1\ncommit\n")
            self.assertEqual((code, lines[0]["siblings"][0]["value"], lines[1]["repeated"]), (0, "1", is_repeat))
        self.assertEqual(self.shop.get(self.key()).text, "2")

    def test_command_that_cannot_connect_has_an_unknown_effect_only_with_an_op_id(self):
        put = ("--endpoints", address_of_nobody(self), "--timeout", "200ms", "put", "key", "1")
        self.assertEqual([self.command(*put, *op_id)[0] for op_id in ((), ("--op-id", self.op_id()))], [5, 6])
