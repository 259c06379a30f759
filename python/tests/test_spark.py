"""The data source of Spark: by `make analytics-check`."""

import unittest
from typing import Any, List

from cluster import EAST, ENDPOINTS, HAS_ENGINES, NODES, ClusterTest


@unittest.skipUnless(HAS_ENGINES, "make analytics-check")
class Spark(ClusterTest):
    spark: Any

    @classmethod
    def setUpClass(cls) -> None:
        from pyspark.sql import SparkSession

        import meridian.spark

        super().setUpClass()
        cls.spark = SparkSession.builder.master("local[2]").getOrCreate()
        cls.addClassCleanup(cls.spark.stop)
        meridian.spark.register(cls.spark)

    def source(self, door: Any, **options: Any) -> Any:
        return door.format("meridian").options(endpoints=",".join(ENDPOINTS), zone=EAST, **options)

    def names(self, frame: Any) -> List[str]:
        return sorted(row.key[len(self.prefix) :] for row in frame.collect())

    def test_filters_on_the_key_that_are_passed_down_lose_no_row_and_spare_the_others(self) -> None:
        self.kv.put_many({self.key(name): "1" for name in ("a", "b", "b1", "c")})
        a, b, c = (f"'{self.key(name)}'" for name in "abc")

        def where(condition: str) -> Any:
            return self.source(self.spark.read, prefix=self.prefix, push_filters=True).load().where(condition)

        for condition, wanted in (
            (f"key = {b}", "b"),
            (f"key > {b}", "b1 c"),
            (f"key <= {b}", "a b"),
            (f"startswith(key, {b})", "b b1"),
            (f"key in ({a}, {c})", "a c"),
            (f"key != {b}", "a b1 c"),
            (f"key < {a} and key > {b}", ""),
        ):
            self.assertEqual(self.names(where(condition)), wanted.split(), condition)
        self.kv.put(self.key("z"), b"\xff")
        self.assertEqual(self.names(where(f"key < {b}")), ["a"])
        self.assertRaisesRegex(Exception, "does not fit", where(f"key > {b}").collect)

    def test_a_filter_leaves_other_queries_of_its_frame_alone(self) -> None:
        self.kv.put_many({self.key(name): "1" for name in "abc"})
        frame = self.source(self.spark.read, prefix=self.prefix).load()
        both = frame.where(frame.key == self.key("a")).union(frame.where(frame.key == self.key("c")))
        self.assertEqual((self.names(both), frame.count()), (["a", "c"], 3))

    def test_parts_of_the_driver_are_read_as_they_were(self) -> None:
        from meridian.spark import options_of

        self.kv.put(self.key("before"), "1")
        with self.kv.parts(self.prefix) as parts:
            self.kv.put(self.key("after"), "1")
            reader = self.spark.read.format("meridian").options(**options_of(parts))
            self.assertEqual(self.names(reader.load()), ["before"])
            self.assertRaisesRegex(Exception, "no option prefix", lambda: reader.load(prefix="a").count())

    def test_what_is_written_is_read_again(self) -> None:
        schema = "key string, n long, tags array<string>, day date"
        frame = self.spark.sql(f"select '{self.key()}' key, 7L n, array('é') tags, date '2026-01-31' day")
        self.source(frame.write, ttl=3600).mode("append").save()
        entry = self.kv.get(self.key())
        self.assertEqual(entry.text, '{"n":7,"tags":["é"],"day":"2026-01-31"}')
        self.assertIsNotNone(entry.ttl)
        self.assertEqual(
            self.source(self.spark.read, prefix=self.prefix).schema(schema).load().collect(), frame.collect()
        )

    def test_nested_dates_maps_and_timestamps_are_read_again(self) -> None:
        columns = "named_struct('day', date '2026-01-31') s, map('a', 1L) m, timestamp '2026-01-31 10:00:00.5' t"
        frame = self.spark.sql(f"select '{self.key()}' key, {columns}")
        self.source(frame.write).mode("append").save()
        schema = "key string, s struct<day:date>, m map<string,long>, t timestamp"
        read = self.source(self.spark.read, prefix=self.prefix).schema(schema).load()
        self.assertEqual(read.collect(), frame.collect())

    def test_the_driver_chooses_the_zone_of_all_writing_tasks(self) -> None:
        from meridian.spark import Meridian

        schema = self.spark.sql("select 'k' key, 'v' value").schema
        writer = Meridian({"endpoints": ",".join(ENDPOINTS)}).writer(schema, overwrite=False)
        self.assertIn(writer._options["zone"], NODES)

    def test_what_is_not_understood_is_refused(self) -> None:
        self.assertRaisesRegex(
            Exception, "no option prefx", lambda: self.source(self.spark.read, prefx="a").load().count()
        )
        for query, mode, refusal in (
            ("select 'k' key, 'v' value", "overwrite", "not emptied"),
            ("select 'k' key, 'v' value, 1 n", "append", "columns are"),
            ("select 1 key, 'v' value", "append", "cast it"),
            ("select 'k' key, cast(null as string) value", "append", "has a null"),
        ):
            self.assertRaisesRegex(Exception, refusal, self.source(self.spark.sql(query).write).mode(mode).save)
