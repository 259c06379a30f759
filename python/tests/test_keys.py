"""Single keys: what is stored, under which condition, and what is refused."""

import uuid
from datetime import timedelta

from cluster import ClusterTest, ensure_keyspace

import meridian


class Keys(ClusterTest):
    def test_text_and_bytes_are_stored_as_they_are(self) -> None:
        cases: list[tuple[str | bytes | bytearray, bytes]] = [
            ("Grüße", "Grüße".encode()),
            (b"\0\xff", b"\0\xff"),
            (bytearray(b"a"), b"a"),
            ("", b""),
        ]
        for given, stored in cases:
            self.kv.put(self.key(), given)
            self.assertEqual(self.kv.get(self.key().encode()).value, stored)

    def test_an_absent_key_is_false_and_an_empty_value_is_not(self) -> None:
        entry = self.kv.get(self.key())
        self.assertFalse(entry)
        self.assertEqual((entry.value, entry.text, entry.values, entry.ttl), (None, None, [], None))
        self.kv.put(self.key(), "")
        self.assertTrue(self.kv.get(self.key()))
        self.kv.delete(self.key())
        self.assertFalse(self.kv.get(self.key()))

    def test_what_is_neither_text_nor_bytes_is_refused_before_it_is_sent(self) -> None:
        for wrong in (5, 1.5, None, ["a"], {"a": 1}):
            with self.assertRaisesRegex(TypeError, "str or bytes"):
                self.kv.put(self.key(), wrong)  # type: ignore[arg-type]
            with self.assertRaisesRegex(TypeError, "str or bytes"):
                self.kv.get(wrong)  # type: ignore[arg-type]
        self.assertFalse(self.kv.get(self.key()))

    def test_an_empty_key_and_a_value_that_is_too_large_are_refused_by_name(self) -> None:
        with self.assertRaises(meridian.InvalidArgument) as empty:
            self.kv.put("", "value")
        self.assertEqual((empty.exception.reason, empty.exception.effect), ("KEY_EMPTY", "none"))
        with self.assertRaises(ValueError) as large:
            self.kv.put(self.key(), bytes((1 << 20) + 1))
        self.assertIn("VALUE_TOO_LARGE", str(large.exception))

    def test_a_value_stays_for_as_long_as_it_was_given(self) -> None:
        self.kv.put(self.key(), "value", ttl=timedelta(hours=1))
        ttl = self.kv.get(self.key()).ttl
        assert ttl is not None
        self.assertLessEqual(ttl, timedelta(hours=1))
        self.kv.put(self.key(), "value")
        self.assertIsNone(self.kv.get(self.key()).ttl)

    def test_times_that_make_no_sense_are_refused(self) -> None:
        for wrong in (0, -1, float("nan"), float("inf"), timedelta(seconds=-1)):
            with self.assertRaisesRegex(ValueError, "makes no sense"):
                self.kv.put(self.key(), "value", ttl=wrong)
        with self.assertRaisesRegex(TypeError, "seconds"):
            self.kv.put(self.key(), "value", ttl="10s")  # type: ignore[arg-type]

    def test_a_write_with_a_condition_is_done_only_if_that_holds(self) -> None:
        self.kv.put(self.key(), "1", if_absent=True)
        seen = self.kv.get(self.key())
        self.kv.put(self.key(), "2", if_value="1")
        for condition in ({"if_absent": True}, {"if_value": "1"}, {"if_context": seen}):
            with self.assertRaises(meridian.VersionMismatch) as refused:
                self.kv.put(self.key(), "3", **condition)
            self.assertEqual(refused.exception.effect, "none")
        self.assertEqual(self.kv.get(self.key()).text, "2")
        self.kv.delete(self.key(), if_context=self.kv.get(self.key()).context)
        self.assertFalse(self.kv.get(self.key()))

    def test_conditions_that_exclude_one_another_are_refused(self) -> None:
        with self.assertRaisesRegex(ValueError, "if_absent and if_value exclude"):
            self.kv.put(self.key(), "value", if_absent=True, if_value="1")
        with self.assertRaisesRegex(ValueError, "base64"):
            self.kv.put(self.key(), "value", context="no context!")
        with self.assertRaisesRegex(TypeError, "an entry, a receipt"):
            self.kv.put(self.key(), "value", context=5)  # type: ignore[arg-type]
        with self.assertRaisesRegex(ValueError, "op id"):
            self.kv.put(self.key(), "value", op_id="no op id")

    def test_the_same_op_id_again_is_done_once(self) -> None:
        first = self.kv.put(self.key(), "1")
        self.kv.put(self.key(), "2")
        again = self.kv.put(self.key(), "1", op_id=first.op_id)
        self.assertEqual(again.dot, first.dot)
        self.assertEqual(self.kv.get(self.key()).text, "2")

    def test_retried_add_returns_the_first_sum(self) -> None:
        stamp = str(self.kv.put(self.key(), "0").op_id).split("-")[0]
        op_id = f"{stamp}-{uuid.uuid4().hex}"
        self.assertEqual(self.kv.add(self.key(), op_id=op_id), 1)
        self.assertEqual(self.kv.add(self.key()), 2)
        self.assertEqual(self.kv.add(self.key(), op_id=op_id), 1)

    def test_many_keys_come_in_the_order_asked_and_scanned_ones_in_their_own(self) -> None:
        values = {self.key(f"{number:04}"): str(number) for number in range(1500)}
        self.kv.put_many(values)
        backwards = sorted(values, reverse=True)
        self.assertEqual([entry.text for entry in self.kv.get_many(backwards)], [values[key] for key in backwards])
        self.assertEqual([entry.text for entry in self.kv.scan(self.prefix)], list(values.values()))
        some = self.kv.scan(start=self.key("0010"), end=self.key("0012"), keys_only=True)
        self.assertEqual([entry.key.decode() for entry in some], [self.key("0010"), self.key("0011")])

    def test_of_many_writes_those_that_failed_are_told_with_their_reasons(self) -> None:
        with self.assertRaises(meridian.NotAllWritten) as some:
            self.kv.put_many({self.key("good"): "1", self.key("large"): bytes((1 << 20) + 1)})
        errors = some.exception.errors
        self.assertEqual(
            {key: error.reason for key, error in errors.items()}, {self.key("large").encode(): "VALUE_TOO_LARGE"}
        )
        self.assertEqual(self.kv.get(self.key("good")).text, "1")
        with self.assertRaisesRegex(TypeError, "keys are a list"):
            self.kv.get_many("abc")
        with self.assertRaisesRegex(ValueError, "twice"):
            self.kv.put_many({"a": "1", b"a": "2"})  # type: ignore[type-var]

    def test_levels_are_known_by_name_and_wrong_ones_refused_with_those_there_are(self) -> None:
        written = self.kv.put(self.key(), "value", level=meridian.zones(2))
        self.assertGreaterEqual(len(written.zones), 2)
        levels: list[meridian.ReadLevel] = [
            "linearizable",
            "session",
            "eventual",
            meridian.bounded(60),
            meridian.zones(2),
        ]
        for level in levels:
            self.assertEqual(self.kv.get(self.key(), level=level).text, "value")
        self.assertEqual(len(self.kv.get(self.key(), level=meridian.zones(3)).siblings[0].held_by), 3)
        with self.assertRaisesRegex(ValueError, "'linearizable', 'session', 'eventual'.*zones"):
            self.kv.get(self.key(), level="newest")  # type: ignore[arg-type]
        with self.assertRaisesRegex(ValueError, "'zone', 'all', meridian.zones"):
            self.kv.put(self.key(), "value", level=meridian.bounded(5))
        with self.assertRaisesRegex(ValueError, "at least one"):
            meridian.zones(0)

    def test_a_keyspace_that_is_not_there_is_named(self) -> None:
        with self.assertRaises(meridian.NotFound) as missing:
            self.kv["no-such-keyspace"].get("key")
        self.assertEqual(missing.exception.reason, "KEYSPACE_NOT_FOUND")
        with self.assertRaisesRegex(ValueError, "empty"):
            self.kv[""].get("key")
        with self.assertRaisesRegex(TypeError, "is str, not int"):
            self.kv[5].get("key")  # type: ignore[index]

    def test_keyspaces_hold_keys_apart(self) -> None:
        ensure_keyspace("apart")
        self.kv["apart"].put(self.key(), "there")
        self.assertFalse(self.kv.get(self.key()))
        self.assertEqual(self.kv["apart"].get(self.key()).text, "there")
