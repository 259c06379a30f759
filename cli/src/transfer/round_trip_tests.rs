//! Tests that an import without options reads back exactly the records that an export wrote,
//! whatever they contain.

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;

use super::records::{Record, file_footer, file_header, write_record};
use super::source::{AmbiguityDetector, END_OF_EXPORT, ImportSource, SourceOptions};
use crate::args::{ExportFormat, ImportFormat};

/// Serializes `records` in the same way as `kv export`.
fn export_to_bytes(format: ExportFormat, records: &[Record]) -> Vec<u8> {
    let mut file = file_header(format).to_vec();
    let mut ambiguity = AmbiguityDetector::new(false);
    for (index, record) in records.iter().enumerate() {
        write_record(format, record, index == 0, &mut file).unwrap();
        ambiguity.add(&record.key, &record.value);
    }
    file.extend_from_slice(file_footer(format));
    if format == ExportFormat::Tsv && ambiguity.is_ambiguous() {
        file.push(END_OF_EXPORT);
    }
    file
}

fn import_from_bytes(
    file: &[u8],
    extension_format: Option<ImportFormat>,
) -> Result<Vec<Record>, String> {
    let path = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(path.path(), file).unwrap();
    let options = SourceOptions {
        extension_format,
        ..SourceOptions::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().build();
    runtime.unwrap().block_on(async {
        let source = ImportSource::open(path.path(), options).await;
        let source =
            source.map_err(|rejected| crate::human_format::failure(&rejected.failure).unwrap())?;
        let mut entries = source.entries().map_err(|failure| format!("{failure:?}"))?;
        let mut records = Vec::new();
        while let Some(entry) = entries.next().await.unwrap() {
            let record = entry.record.map_err(|error| error.message().to_owned())?;
            records.extend(record);
        }
        Ok(records)
    })
}

fn assert_round_trip(format: ExportFormat, extension_format: ImportFormat, records: &[Record]) {
    let file = export_to_bytes(format, records);
    for extension_format in [Some(extension_format), None] {
        let found = import_from_bytes(&file, extension_format);
        let printable = String::from_utf8_lossy(&file);
        assert_eq!(
            found.as_deref(),
            Ok(records),
            "{extension_format:?}: {printable:?}"
        );
    }
}

/// Generates strings that are biased towards delimiters, escapes, column names and other text that
/// could confuse format detection.
fn tricky_text() -> impl Strategy<Value = String> {
    let special = "[a-c0-9 ,;\"\\\\\t\n\r\u{c}\u{feff}\u{e4}={}\\[\\]<|]{0,6}";
    let words =
        "(key|value|name|port|sep=|sep=;|a\\\\nb|CORP\\\\nora|8080|-1|null|\\{\"a\":1\\}|\\[1\\])";
    prop_oneof![special, words, any::<String>()]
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
    fn text_round_trips_through_every_format(records in records(tricky_text().boxed())) {
        assert_round_trip(ExportFormat::Jsonl, ImportFormat::Jsonl, &records);
        assert_round_trip(ExportFormat::Json, ImportFormat::Json, &records);
        assert_round_trip(ExportFormat::Csv, ImportFormat::Csv, &records);
        assert_round_trip(ExportFormat::Tsv, ImportFormat::Tsv, &records);
    }

    #[test]
    fn binary_data_round_trips_through_tsv_and_json(records in records(vec(any::<u8>(), 0..5).boxed())) {
        assert_round_trip(ExportFormat::Jsonl, ImportFormat::Jsonl, &records);
        assert_round_trip(ExportFormat::Tsv, ImportFormat::Tsv, &records);
    }
}

#[test]
fn record_that_looks_like_a_header_round_trips_through_tsv_and_csv() {
    for (key, value) in [("key", "value"), ("value", "key")] {
        let records = [Record::new(key.into(), value.into()).unwrap()];
        assert_round_trip(ExportFormat::Tsv, ImportFormat::Tsv, &records);
        assert_round_trip(ExportFormat::Csv, ImportFormat::Csv, &records);
    }
}

#[test]
fn siblings_and_expiry_times_round_trip_through_json() {
    let record = |sibling, expires_at_ms| Record {
        sibling: (sibling, 2),
        expires_at_ms,
        ..Record::new(Bytes::from_static(b"k"), Bytes::from_static(b"v")).unwrap()
    };
    // The year 11970 has no RFC 3339 representation.
    let later = 315_569_520_000_000;
    let records = [record(1, Some(1_800_000_000_123)), record(2, Some(later))];
    assert_round_trip(ExportFormat::Jsonl, ImportFormat::Jsonl, &records);
    assert_round_trip(ExportFormat::Json, ImportFormat::Json, &records);
}

#[test]
fn csv_export_rejects_binary_data_before_writing_it() {
    let binary = Record::new(Bytes::from_static(b"k"), Bytes::from_static(b"\xff")).unwrap();
    let mut file = Vec::new();
    let message = write_record(ExportFormat::Csv, &binary, true, &mut file).unwrap_err();
    assert!(
        message.contains("--format jsonl") && file.is_empty(),
        "{message}"
    );
}

#[test]
fn only_ambiguous_tsv_exports_get_the_end_marker() {
    let record =
        |key: &'static str, value: &'static str| Record::new(key.into(), value.into()).unwrap();
    let plain = [record("set-1", "one two"), record("set-2", "\u{e4}: 3")];
    assert_eq!(
        export_to_bytes(ExportFormat::Tsv, &plain),
        "set-1\tone two\nset-2\t\u{e4}: 3\n".as_bytes()
    );
    assert!(export_to_bytes(ExportFormat::Tsv, &[record("a", "CORP\\nora")]).ends_with(b"\n\x0c"));
}
