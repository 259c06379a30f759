//! Tests of the local steps of `kv import --create`: from parsed records to the entries of each shard.

use std::collections::BTreeMap;
use std::fs::File;
use std::ops::ControlFlow;
use std::sync::atomic::AtomicBool;

use bytes::Bytes;
use meridian_client::proto::admin::v1::BackupEntry;
use meridian_client::proto::routing::{hash_tag, shard_of};
use proptest::prelude::*;

use super::key_state::{ShardEntries, WriteOrigin};
use super::record_sorter::RecordSorter;
use super::run_file::{RUNS_MAX, RunWriter, Sharding, SortFile, SortedRuns};
use crate::exit::Failure;
use crate::transfer::import_stats::ImportUnit;
use crate::transfer::records::{NAME_BYTES_MAX, Record, VALUE_BYTES_MAX};
use crate::transfer::source::{EntrySink, ParsedEntry};

const ONE_SHARD: Sharding = Sharding {
    shards: 1,
    has_hash_tags: false,
};
const FAR_FUTURE_MS: u64 = 1 << 50;

fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Record {
    Record::new(key.into(), value.into()).unwrap()
}

fn sibling(index: u32, text: &'static str) -> Record {
    Record {
        sibling: (index, 2),
        ..value("k", text)
    }
}

fn map(part: u32, name: impl Into<Bytes>, text: &'static str) -> Record {
    Record {
        part,
        fields: Some([(name.into(), text.into())].into()),
        ..value("k", "")
    }
}

fn until(expires_at_ms: u64, record: Record) -> Record {
    Record {
        expires_at_ms: Some(expires_at_ms),
        ..record
    }
}

fn writer(sharding: Sharding, run_bytes: usize) -> RunWriter {
    RunWriter::new(
        SortFile::create(&std::env::temp_dir()).unwrap(),
        sharding,
        run_bytes,
    )
}

fn sort(writer: RunWriter, records: Vec<Record>) -> Result<SortedRuns, Failure> {
    let read = |sink: &mut EntrySink<'_>| {
        let mut entries = (1..).zip(records).map(|(number, record)| ParsedEntry {
            number,
            record: Ok(Some(record)),
        });
        let (ControlFlow::Continue(()) | ControlFlow::Break(())) = entries.try_for_each(sink);
        Ok(())
    };
    let sorter = RecordSorter::new(writer, ImportUnit::Record { position: "line" }, None);
    sorter.sort(read, &AtomicBool::new(false)).runs
}

fn entries(runs: &SortedRuns, shard: u32) -> Result<Vec<BackupEntry>, Failure> {
    let origin = WriteOrigin {
        zone: "a".to_owned(),
        time_ms: 5,
    };
    let mut entries = ShardEntries::open(runs, shard, &origin)?;
    std::iter::from_fn(|| entries.next_entry().transpose()).collect()
}

/// Returns the values and fields that `records` leave, or the error. Each record is a run of its own.
fn outcome(records: Vec<Record>) -> String {
    let entries = sort(writer(ONE_SHARD, 1), records).and_then(|runs| entries(&runs, 0));
    let versions = match entries {
        Ok(entries) => entries.into_iter().flat_map(|entry| entry.versions),
        Err(failure) => return format!("{failure:?}"),
    };

    let mut words = Vec::new();
    for version in versions {
        let is_page = !version.fields.is_empty();
        words.extend((version.expires_at_ms > 0 && !is_page).then(|| "expiring".to_owned()));
        words.extend((!version.large_map).then(|| version.value.escape_ascii().to_string()));
        for field in version.fields {
            let value = field.version.unwrap().value;
            words.push(format!(
                "{}={}",
                field.name.escape_ascii(),
                value.escape_ascii()
            ));
        }
    }
    words.join(" ")
}

#[track_caller]
fn assert_rejected(records: Vec<Record>, problem: &str, way_out: &str) {
    let outcome = outcome(records);
    let expected = ["nothing was imported", problem, way_out];
    assert!(
        expected.iter().all(|text| outcome.contains(text)),
        "{outcome}"
    );
}

proptest! {
    #[test]
    fn each_shard_gets_the_last_value_of_its_keys_in_order(
        keys in prop::collection::vec("(shared/)?[\\x00a{}]{1,3}(aaaaaaaa[ab])?", 0..200),
        prefix in "(prefix/)?",
        shards in 1_u32..4,
        has_hash_tags: bool,
        run_bytes in 1_usize..5000,
    ) {
        let records = keys.iter().enumerate().map(|(index, key)| value(format!("{prefix}{key}"), index.to_string()));
        let records: Vec<Record> = records.collect();
        let expected: BTreeMap<(u32, Bytes), Bytes> = records.iter().map(|Record { key, value, .. }| {
            let shard = shard_of(if has_hash_tags { hash_tag(key) } else { key }, shards);
            ((shard, key.clone()), value.clone())
        }).collect();

        let runs = sort(writer(Sharding { shards, has_hash_tags }, run_bytes), records).unwrap();
        let found = (0..shards).flat_map(|shard| {
            let entries = entries(&runs, shard).unwrap().into_iter();
            entries.map(move |entry| ((shard, entry.key), entry.versions[0].value.clone()))
        });
        prop_assert_eq!(found.collect::<Vec<_>>(), expected.into_iter().collect::<Vec<_>>());
    }
}

#[test]
fn later_record_replaces_the_value_its_type_and_its_expiry() {
    assert_eq!(
        outcome(vec![until(FAR_FUTURE_MS, value("k", "1")), value("k", "2")]),
        "2"
    );
    assert_eq!(outcome(vec![value("k", "1"), map(0, "a", "2")]), "a=2");
    assert_eq!(outcome(vec![map(0, "a", "1"), value("k", "2")]), "2");
    assert_eq!(
        outcome(vec![
            until(FAR_FUTURE_MS, map(0, "a", "1")),
            map(0, "b", "2")
        ]),
        "b=2"
    );
}

#[test]
fn expired_record_removes_the_earlier_one() {
    assert_eq!(
        outcome(vec![
            value("k", "1"),
            until(1, value("k", "2")),
            value("l", "3")
        ]),
        "3"
    );
    assert_eq!(
        outcome(vec![
            value("k", "0"),
            until(1, sibling(1, "1")),
            sibling(2, "2")
        ]),
        "2"
    );
}

#[test]
fn siblings_and_parts_replace_earlier_records_but_not_each_other() {
    assert_eq!(
        outcome(vec![value("k", "0"), sibling(1, "1"), sibling(2, "2")]),
        "1 2"
    );

    let first = until(FAR_FUTURE_MS, map(1, "b", "1"));
    let parts = vec![
        map(0, "old", "0"),
        first,
        map(2, "a", "2"),
        map(3, "b", "3"),
    ];
    assert_eq!(outcome(parts), "expiring a=2 b=3");
}

#[test]
fn records_whose_result_depends_on_the_nodes_are_rejected() {
    let way_out = "without --create";
    assert_rejected(
        vec![sibling(1, "1"), sibling(2, "2"), value("k", "3")],
        "only one of them",
        way_out,
    );
    assert_rejected(
        vec![map(1, "a", "1"), sibling(2, "2")],
        "different types",
        way_out,
    );
    assert_rejected(vec![sibling(2, "2"); 33], "more than 32 siblings", way_out);
}

#[test]
fn records_beyond_the_limits_of_the_nodes_are_rejected_with_their_line() {
    let (name, content) = (
        |extra| vec![b'k'; NAME_BYTES_MAX + extra],
        |extra| vec![b'v'; VALUE_BYTES_MAX + extra],
    );
    assert_eq!(
        outcome(vec![value(name(0), content(0))]).len(),
        VALUE_BYTES_MAX
    );

    for (record, problem) in [
        (value(name(1), ""), "the key of 4097 bytes"),
        (value("k", content(1)), "the value of 1048577 bytes"),
        (map(0, name(1), ""), "a field name of 4097 bytes"),
        (value(&b"\xff\xffmeridian/parts\xffk"[..], ""), "reserved"),
        (map(0, &b"\xff\xffmember\xff\x01m"[..], ""), "reserved"),
    ] {
        assert_rejected(
            vec![value("a", ""), record.clone()],
            problem,
            "--max-failures",
        );
        assert_rejected(vec![value("a", ""), record], problem, "line 2");
    }
}

#[test]
fn input_with_too_many_runs_is_rejected() {
    assert_eq!(outcome(vec![value("k", "1"); RUNS_MAX]), "1");
    assert_rejected(
        vec![value("k", "1"); RUNS_MAX + 1],
        "can sort at most",
        "without --create",
    );
}

#[cfg(target_os = "linux")]
#[test]
fn full_disk_is_reported_with_its_directory() {
    let file = SortFile {
        file: File::options().write(true).open("/dev/full").unwrap(),
        directory: "/scratch".into(),
    };
    let failure = sort(
        RunWriter::new(file, ONE_SHARD, 1 << 20),
        vec![value("k", "1")],
    )
    .err();

    let message = format!("{failure:?}");
    assert!(
        ["/scratch", "No space left", "--sort-dir"]
            .iter()
            .all(|text| message.contains(text)),
        "{message}"
    );
}
