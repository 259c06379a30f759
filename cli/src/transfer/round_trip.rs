//! Tests that an import without options reads back exactly the records that an export wrote,
//! whatever they contain.

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::records::{Record, head, tail, write};
use super::source::{Doubts, END_OF_EXPORT, Source, Wanted};
use crate::args::{Form, Format};

/// Serializes `records` in the same way as `kv export`.
fn exported(format: Format, records: &[Record]) -> Vec<u8> {
    let mut file = head(format).to_vec();
    let mut doubts = Doubts::new(false);
    for (place, record) in records.iter().enumerate() {
        write(format, record, place == 0, &mut file).unwrap();
        doubts.add(&record.key, &record.value);
    }
    file.extend_from_slice(tail(format));
    if format == Format::Tsv && doubts.any() {
        file.push(END_OF_EXPORT);
    }
    file
}

fn imported(file: &[u8], named: Option<Form>) -> Result<Vec<Record>, String> {
    let path = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(path.path(), file).unwrap();
    let wanted = Wanted {
        named,
        ..Wanted::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let source = Source::open(path.path(), wanted).await;
        let source = source.map_err(|refused| crate::human::failure(&refused.failure).unwrap())?;
        let mut entries = source.entries().map_err(|failure| format!("{failure:?}"))?;
        let mut records = Vec::new();
        while let Some(entry) = entries.next().await.unwrap() {
            let record = entry.record.map_err(|fault| fault.text().to_owned())?;
            records.extend(record);
        }
        Ok(records)
    })
}

fn expect_same(format: Format, named: Form, records: &[Record]) {
    let file = exported(format, records);
    for named in [Some(named), None] {
        let found = imported(&file, named);
        let shown = String::from_utf8_lossy(&file);
        assert_eq!(found.as_deref(), Ok(records), "{named:?}: {shown:?}");
    }
}

/// Generates strings that are biased towards delimiters, escapes, column names and other text that
/// could confuse format detection.
fn text() -> impl Strategy<Value = String> {
    let strange = "[a-c0-9 ,;\"\\\\\t\n\r\u{c}\u{feff}\u{e4}={}\\[\\]<|]{0,6}";
    let words =
        "(key|value|name|port|sep=|sep=;|a\\\\nb|CORP\\\\nora|8080|-1|null|\\{\"a\":1\\}|\\[1\\])";
    prop_oneof![strange, words, any::<String>()]
}

fn records<T: AsRef<[u8]> + Ord + std::fmt::Debug>(
    texts: impl Strategy<Value = T> + Clone,
) -> impl Strategy<Value = Vec<Record>> {
    let keys = texts
        .clone()
        .prop_filter("a key", |key| !key.as_ref().is_empty());
    btree_map(keys, texts, 0..5).prop_map(|pairs| {
        let pairs = pairs.iter();
        let bytes = |text: &T| Bytes::copy_from_slice(text.as_ref());
        let record = |(key, value)| Record::new(bytes(key), bytes(value)).unwrap();
        pairs.map(record).collect()
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn texts_come_back_from_every_form(records in records(text().boxed())) {
        expect_same(Format::Jsonl, Form::Jsonl, &records);
        expect_same(Format::Json, Form::Json, &records);
        expect_same(Format::Csv, Form::Csv, &records);
        expect_same(Format::Tsv, Form::Tsv, &records);
    }

    #[test]
    fn bytes_come_back_from_tsv_and_json(records in records(vec(any::<u8>(), 0..5).boxed())) {
        expect_same(Format::Jsonl, Form::Jsonl, &records);
        expect_same(Format::Tsv, Form::Tsv, &records);
    }
}

#[test]
fn a_record_that_names_columns_comes_back_from_tables() {
    for (key, value) in [("key", "value"), ("value", "key")] {
        let records = [Record::new(key.into(), value.into()).unwrap()];
        expect_same(Format::Tsv, Form::Tsv, &records);
        expect_same(Format::Csv, Form::Csv, &records);
    }
}

#[test]
fn siblings_and_any_time_to_live_come_back_from_json() {
    let record = |sibling, expires_at_ms| Record {
        sibling: (sibling, 2),
        expires_at_ms,
        ..Record::new(Bytes::from_static(b"k"), Bytes::from_static(b"v")).unwrap()
    };
    // The year 11970 has no RFC 3339 representation.
    let later = 315_569_520_000_000;
    let records = [record(1, Some(1_800_000_000_123)), record(2, Some(later))];
    expect_same(Format::Jsonl, Form::Jsonl, &records);
    expect_same(Format::Json, Form::Json, &records);
}

#[test]
fn bytes_that_are_no_text_are_refused_by_a_csv_export_before_they_are_written() {
    let binary = Record::new(Bytes::from_static(b"k"), Bytes::from_static(b"\xff")).unwrap();
    let mut file = Vec::new();
    let why = write(Format::Csv, &binary, true, &mut file).unwrap_err();
    assert!(why.contains("--format jsonl") && file.is_empty(), "{why}");
}

#[test]
fn a_tsv_export_that_can_be_read_in_one_way_has_no_mark() {
    let record =
        |key: &'static str, value: &'static str| Record::new(key.into(), value.into()).unwrap();
    let plain = [record("set-1", "one two"), record("set-2", "\u{e4}: 3")];
    assert_eq!(
        exported(Format::Tsv, &plain),
        "set-1\tone two\nset-2\t\u{e4}: 3\n".as_bytes()
    );
    assert!(exported(Format::Tsv, &[record("a", "CORP\\nora")]).ends_with(b"\n\x0c"));
}
