"""A keyspace in parts: as rows, and as columns."""

import multiprocessing
import operator
import pickle
from datetime import date, datetime, timedelta, timezone
from typing import Any, Dict, List

import duckdb
import pyarrow
from cluster import RUN, ClusterTest

import meridian
from meridian.arrow import Columns


class Parts(ClusterTest):
    def fill(self, value: str) -> None:
        self.kv.put_many({self.key(f"{number:03}"): value for number in range(200)})

    def test_other_processes_read_each_key_once_as_it_was(self) -> None:
        self.fill("old")
        with self.kv.parts(self.prefix, per_shard=2) as parts:
            self.fill("new")
            with multiprocessing.get_context("spawn").Pool(2) as pool:
                table = pyarrow.concat_tables(pool.map(operator.methodcaller("table"), parts))
            self.assertEqual(len(parts), 2 * len({part.shard for part in parts}))
            self.assertIsNotNone(parts.time)
            self.assertEqual(pickle.loads(pickle.dumps(parts)).table().num_rows, 200)
        self.assertEqual(sorted(table["key"].to_pylist()), [self.key(f"{number:03}") for number in range(200)])
        self.assertEqual(set(table["value"].to_pylist()), {"old"})

    def test_keys_with_one_hash_tag_are_in_one_part(self) -> None:
        shop = self.kv.create_keyspace(f"shop-{RUN}", shards=4, hash_tags=True)
        self.addCleanup(self.kv.delete_keyspace, shop.name)
        shop.put_many({f"line/{number}/{{7}}": "1" for number in range(20)})
        with shop.parts(per_shard=1) as parts:
            self.assertEqual([rows for part in parts if (rows := part.table().num_rows)], [20])

    def test_a_range_has_its_keys_and_an_empty_one_none(self) -> None:
        self.fill("1")
        some = self.kv.parts(self.prefix, start=self.key("010"), end=self.key("013"), per_shard=4)
        self.assertEqual(sorted(row.key.text[-3:] for row in some.rows()), ["010", "011", "012"])
        self.assertEqual(self.kv.parts(start="b", end="a").table().num_rows, 0)

    def test_a_point_in_time_that_is_gone_raises_or_warns(self) -> None:
        self.fill("old")
        required, preferred = self.kv.parts(self.prefix), self.kv.parts(self.prefix, moment="preferred")
        required.close()
        preferred.close()
        self.fill("new")
        self.assertRaisesRegex(meridian.ViewLost, "preferred", required.table)
        with self.assertWarns(meridian.MomentLost):
            self.assertEqual([row.value for row in preferred.rows()], [b"new"] * 200)
        any_time = self.kv.parts(self.prefix, moment="any")
        self.assertEqual((any_time.time, any_time.table().num_rows), (None, 200))

    def test_a_conflict_is_refused_unless_one_says_what_becomes_of_it(self) -> None:
        self.kv.put(self.key(), "first")
        self.kv.put(self.key(), "second", context="")
        self.assertRaisesRegex(meridian.KeyInConflict, "newest", list, self.kv.parts(self.prefix).rows())
        newest = self.kv.parts(self.prefix, conflicts="newest").rows()
        self.assertEqual([(row.value, row.versions) for row in newest], [(b"second", 2)])
        self.assertEqual(
            {row.value for row in self.kv.parts(self.prefix, conflicts="all").rows()}, {b"first", b"second"}
        )
        self.kv.delete(self.key(), context="")
        self.assertEqual(list(self.kv.parts(self.prefix, conflicts="newest").rows()), [])

    def test_counts_and_maps_are_what_a_get_shows(self) -> None:
        self.kv.add(self.key("count"), 2)
        self.kv.add(self.key("count"), 3)
        self.kv.put_fields(self.key("map"), {"name": "Ada"})
        self.kv.put(self.key("deleted"), "1")
        self.kv.delete(self.key("deleted"))
        wanted = {entry.key: entry.value for entry in self.kv.scan(self.prefix)}
        self.assertEqual({row.key: row.value for row in self.kv.parts(self.prefix).rows()}, wanted)
        self.assertEqual(len(wanted), 2)

    def test_what_makes_no_sense_is_refused(self) -> None:
        self.assertRaises(ValueError, self.kv.parts, per_shard=0)
        self.assertRaises(ValueError, self.kv.parts, moment="now")
        self.assertRaises(ValueError, self.kv.parts, conflicts="first")
        self.assertRaises(meridian.NotFound, self.kv["none"].parts)


class AsColumns(ClusterTest):
    def read(self, values: List[Any], schema: Dict[str, Any], **more: Any) -> List[Dict[str, Any]]:
        self.kv.put_many({self.key(f"{number:03}"): value for number, value in enumerate(values)})
        table = self.kv.parts(self.prefix).table(Columns({"key": pyarrow.string(), **schema}, **more))
        return list(table.sort_by("key").drop_columns("key").to_pylist())

    def test_members_of_json_become_columns(self) -> None:
        values = ['{"n": 1, "tags": ["é"], "day": "2026-01-31", "more": 0}', '{\n  "n": 2\n}\n', "null"]
        schema = {"n": pyarrow.int64(), "tags": pyarrow.list_(pyarrow.string()), "day": pyarrow.date32()}
        nothing = dict.fromkeys(schema)
        wanted = [{"n": 1, "tags": ["é"], "day": date(2026, 1, 31)}, {**nothing, "n": 2}, nothing]
        self.assertEqual(self.read(values, schema), wanted)

    def test_a_value_that_does_not_fit_is_named_or_null_and_moves_no_other(self) -> None:
        bad = ["", "tea", '{"n": "1"}', '{"n": 1}{"n": 2}', '{"n": 1}}{"v": {"n": 2}', '{"n":', "[1]", b"\xff"]
        values = [one for value in bad for one in (value, '{"n": 7}')]
        schema = {"n": pyarrow.int64()}
        self.assertEqual([row["n"] for row in self.read(values, schema, bad_values="null")], [None, 7] * len(bad))
        with self.assertRaises(meridian.BadValue) as raised:
            self.read(values, schema)
        self.assertIn(int(raised.exception.key[-3:]), range(0, len(values), 2))

    def test_bytes_that_are_no_text_need_a_binary_column(self) -> None:
        self.assertEqual(self.read([b"\xff"], {"value": pyarrow.binary()}), [{"value": b"\xff"}])
        self.assertRaisesRegex(meridian.BadValue, "binary", self.kv.parts(self.prefix).table)

    def test_a_member_called_value_is_read_once_that_column_has_another_name(self) -> None:
        self.assertRaisesRegex(ValueError, 'value="raw"', Columns, {"value": pyarrow.int64()})
        self.assertEqual(self.read(['{"value": 3}'], {"value": pyarrow.int64()}, value="raw"), [{"value": 3}])

    def test_times_and_versions_are_columns(self) -> None:
        time = pyarrow.timestamp("us", "UTC")
        self.kv.put(self.key("with an end"), "1", ttl=3600)
        stays, ends = self.read(["1"], {"_written_at": time, "_expires_at": time, "_versions": pyarrow.int64()})
        self.assertEqual((stays["_expires_at"], stays["_versions"]), (None, 1))
        self.assertTrue(datetime(2020, 1, 1, tzinfo=timezone.utc) < ends["_written_at"])
        self.assertAlmostEqual(
            ends["_expires_at"] - ends["_written_at"], timedelta(hours=1), delta=timedelta(minutes=5)
        )

    def test_each_query_reads_a_stream_anew_and_fails_with_it(self) -> None:
        self.read(["1", "2"], {})
        with self.kv.parts(self.prefix) as parts, duckdb.connect() as db:
            db.register("rows", parts.stream())
            for _ in range(2):
                self.assertEqual(db.sql("select sum(value::int) from rows").fetchall(), [(3,)])
            db.register("bad", parts.stream({"n": pyarrow.int64()}))
            self.assertRaisesRegex(Exception, "does not fit", lambda: db.sql("select sum(n) from bad").fetchall())
