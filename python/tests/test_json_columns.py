"""Dates, timestamps and maps in JSON values, at any depth."""

import unittest
from datetime import date, datetime, timezone
from decimal import Decimal

import pyarrow as pa

from meridian.json_columns import parse_objects


def parse(kind, *members):
    values = pa.array([f'{{"m":{member}}}'.encode() for member in members] + [None])
    parsed = parse_objects(values, [pa.field("m", kind)]).flatten()[0]
    parsed.validate(full=True)
    assert parsed.type == kind and not parsed[-1].is_valid
    return parsed[:-1]


class JsonColumns(unittest.TestCase):
    def test_nested_dates_are_read(self):
        kind = pa.struct({"day": pa.date32(), "log": pa.list_(pa.struct({"at": pa.date32()})), "n": pa.int64()})
        day = date(2026, 1, 31)
        members = '{"day":"2026-01-31","log":[{"at":"2026-01-31"},null],"n":1}', "null", '{"log":[]}', "{}"
        empty = {"day": None, "log": None, "n": None}
        expected = [{"day": day, "log": [{"at": day}, None], "n": 1}, None, {**empty, "log": []}, empty]
        self.assertEqual(parse(kind, *members).to_pylist(), expected)

    def test_timestamps_are_truncated_to_the_unit_of_their_column(self):
        members = '"2026-01-31T11:00:00.123456789+01:00"', '"2026-01-31 10:00:00.123456"', '"9999-12-31"'
        time, end = datetime(2026, 1, 31, 10, 0, 0, 123456, timezone.utc), datetime(9999, 12, 31, tzinfo=timezone.utc)
        self.assertEqual(parse(pa.timestamp("us", "UTC"), *members).to_pylist(), [time, time, end])
        self.assertEqual(parse(pa.timestamp("s"), members[0]).to_pylist(), [datetime(2026, 1, 31, 10)])
        self.assertEqual(parse(pa.timestamp("ns"), members[0])[0].value % 10**9, 123456789)

    def test_maps_are_read_from_objects_and_from_pairs(self):
        kind = pa.map_(pa.int32(), pa.decimal128(30, 2))
        price = "1234567890123456789012.50"
        parsed = parse(kind, f'{{"7":{price}}}', "null", f'[[7,"{price}"],[8,null]]', "{}").to_pylist()
        self.assertEqual(parsed, [[(7, Decimal(price))], None, [(7, Decimal(price)), (8, None)], []])
        nested = pa.list_(pa.map_(pa.string(), pa.date32()))
        self.assertEqual(parse(nested, '[{"é":"2026-01-31"}]').to_pylist(), [[[("é", date(2026, 1, 31))]]])

    def test_members_of_another_shape_are_rejected(self):
        texts = pa.map_(pa.string(), pa.string())
        for kind, member in (
            (pa.list_(pa.date32()), '["soon"]'),
            (pa.timestamp("us"), "17"),
            (texts, '["ab"]'),
            (texts, '[[null,"a"]]'),
            (texts, '{"a":1}'),
            (texts, "{"),
        ):
            self.assertRaises(pa.ArrowInvalid, parse, kind, member)
