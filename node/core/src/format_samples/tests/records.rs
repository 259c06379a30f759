//! Pins the key and every format of each kind of record, the log's commands, and the other encodings
//! that are not plain postcard.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{Debug, Display};

use bytes::Bytes;
use meridian_causal::{
    CausalContext, CollectionKind, Content, Hlc, MapExtent, Member, MemberResult, OpId, Score,
    ScoreState, SessionVector, SiblingSet, StoredMember, Subkey, SubkeyKind, TokenKey, TokenScope,
    VersionVector, context_token, member_suffix,
};
use meridian_storage::{Batch, Durability, Engine as _, MemoryEngine};
use raft::eraftpb::Entry;

use super::RECORD_SAMPLES;
use super::causal_values::{self, context, dot, set_of, value};
use super::generator::{generate, generate_variants};
use super::sample_file::{SampleFile, expect_equal, to_hex};
use crate::api::write::Effect;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::{Catalog, key_hash};
use crate::consensus::log_records::{self, RaftStateRecord};
use crate::control::ControlCommand;
use crate::error::Error;
use crate::format::catalog::{CatalogBase, WanTables};
use crate::format::shard_meta::ShardMetaBase;
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use crate::log::command::Command;
use crate::mirror::codec;
use crate::store::keys::raft_log::{RaftEntryKey, RaftStateKey};
use crate::store::keys::{self, CatalogKey, RecordKind, ShardPrefix, StoredResult, VersionKey};
use crate::store::meta::ShardMeta;
use crate::store::record::{self, RecordHeader};

const HEADER: RecordHeader = RecordHeader {
    index: 300,
    hlc: Hlc(0x0102_0304_0506_0708),
};
const SHARD: ShardPrefix = ShardPrefix {
    keyspace: KeyspaceId(0x0a0b),
    shard: ShardId(12),
};
const KEY: &[u8] = b"k\0y";

/// The kinds that have a number, but that no release writes.
const RESERVED_KINDS: [RecordKind; 2] = [RecordKind::OpId, RecordKind::ChangeIndex];

/// The sample file, and what its samples cover. A sample's name is `Family` or `Family.case`.
struct Records {
    file: SampleFile,
    kinds: BTreeSet<u8>,
    /// The family and first byte of each sample.
    sampled_formats: BTreeSet<(String, u8)>,
    /// The format numbers that the decoder of each family accepts.
    accepted_formats: BTreeSet<(String, u8)>,
    catalog_sections: BTreeSet<u8>,
}

impl Records {
    fn new(text: &'static str) -> Self {
        Self {
            file: SampleFile::new("records.txt", text),
            kinds: BTreeSet::new(),
            sampled_formats: BTreeSet::new(),
            accepted_formats: BTreeSet::new(),
            catalog_sections: BTreeSet::new(),
        }
    }

    /// Checks bytes that have no decoder. `key` is empty unless they are a stored record.
    fn bytes(&mut self, name: &str, key: &[u8], bytes: &[u8]) {
        let hex = format!("{}:{}", to_hex(key), to_hex(bytes));
        self.file
            .check(name, &hex, |sample| expect_equal(sample.hex, &hex));
        self.kinds.extend(key.first());
    }

    /// Checks that `value` encodes to the sample's bytes, and that those decode to `value`.
    fn record<T: PartialEq + Debug, B: Into<Bytes>, E: Display>(
        &mut self,
        name: &str,
        key: &[u8],
        value: T,
        encode: impl Fn(&T) -> B,
        decode: impl Fn(&[u8], &Bytes) -> Result<T, E>,
    ) {
        let bytes: Bytes = encode(&value).into();
        self.bytes(name, key, &bytes);
        let decode = |bytes: &Bytes| decode(key, bytes).map_err(|error| error.to_string());
        let decoded = decode(&bytes);
        if decoded.as_ref() != Ok(&value) {
            self.file.problems.push(format!(
                "{name} decodes to {decoded:?} instead of {value:?}"
            ));
        }

        let family = name.split('.').next().unwrap();
        self.sampled_formats.insert((family.to_owned(), bytes[0]));
        for format in 0..=u8::MAX {
            let probe = Bytes::from([&[format][..], &bytes[1..]].concat());
            if !decode(&probe).is_err_and(|error| error.contains("unsupported")) {
                self.accepted_formats.insert((family.to_owned(), format));
            }
        }
    }

    fn catalog(&mut self, name: &str, catalog: Catalog) {
        self.record(
            name,
            &CatalogKey::encode(),
            (HEADER, catalog),
            |(header, catalog)| CatalogKey::encode_record(*header, catalog),
            |key, bytes| CatalogKey::decode_record(key, bytes),
        );
    }

    /// Checks a catalog that is empty, apart from the section `number`, which `fill` sets.
    fn catalog_section(&mut self, number: u8, fill: impl FnOnce(&mut Catalog)) {
        let mut catalog = empty_catalog();
        fill(&mut catalog);
        self.catalog(&format!("Catalog.section{number}"), catalog);
        self.catalog_sections.insert(number);
    }

    /// Lists the record kinds, formats and catalog sections that the code supports, but that no sample has.
    fn uncovered(&self) -> Vec<String> {
        let is_covered = |kind: &RecordKind| {
            RESERVED_KINDS.contains(kind) || self.kinds.contains(&kind.number())
        };
        let kinds = RecordKind::ALL.into_iter().filter(|kind| !is_covered(kind));
        let formats = self.accepted_formats.difference(&self.sampled_formats);
        let sections = (0..0x80)
            .filter(|number| is_known_section(*number) && !self.catalog_sections.contains(number));

        kinds
            .map(|kind| format!("the record kind {kind:?}"))
            .chain(formats.map(|(family, format)| format!("format {format} of {family}")))
            .chain(sections.map(|number| format!("catalog section {number}")))
            .collect()
    }
}

fn empty_catalog() -> Catalog {
    Catalog {
        level: FeatureLevel::CATALOG_SECTIONS,
        ..Catalog::default()
    }
}

fn is_known_section(number: u8) -> bool {
    // The record ends with the number of its sections. Replace that with one empty section.
    let mut record = CatalogKey::encode_record(HEADER, &empty_catalog()).to_vec();
    record.pop();
    record.extend([1, number, 0]);

    let decoded = CatalogKey::decode_record(&[], &record);
    !decoded.is_err_and(|error| error.to_string().contains("a newer release"))
}

fn catalog_sections(records: &mut Records) {
    records.catalog_section(1, |catalog| catalog.grants_required = true);
    records.catalog_section(13, |catalog| catalog.denies_unknown_names = true);
    records.catalog_section(2, |catalog| catalog.copies = generate(0));
    records.catalog_section(3, |catalog| {
        catalog
            .lineages
            .update(generate(0), |record| record.has_hash_tags = true);
    });
    records.catalog_section(4, |catalog| catalog.losses = generate(0));
    records.catalog_section(5, |catalog| {
        catalog
            .lineages
            .set_column(generate(0), |record| &mut record.settings.max_bytes);
    });
    records.catalog_section(6, |catalog| catalog.user_rates = generate(0));
    records.catalog_section(7, |catalog| catalog.deleted_epoch = 5);
    records.catalog_section(8, |catalog| {
        for (lineage, layout) in generate::<BTreeMap<_, _>>(0) {
            catalog.lineages.update(lineage, |record| {
                record.settings.leaders = Some(Some(layout));
            });
        }
    });
    records.catalog_section(9, |catalog| catalog.busy_nodes = generate(0));
    records.catalog_section(14, |catalog| catalog.indexes = generate(0));
    records.catalog_section(12, |catalog| {
        catalog.level = FeatureLevel::KEYSPACE_SETTINGS;
        catalog.lineages.update(KeyspaceId(3), |record| {
            (record.settings.max_bytes, record.settings.strict_zones) = (Some(1_000), Some(true));
        });
    });
    records.catalog_section(11, |catalog| {
        catalog
            .lineages
            .set_column([(KeyspaceId(3), true)].into(), |record| {
                &mut record.settings.strict_zones
            });
    });
    records.catalog_section(10, |catalog| {
        catalog
            .lineages
            .set_column(generate(0), |record| &mut record.settings.history_ms);
    });
}

/// Returns a catalog with all the fields that `level` stores, apart from the sections.
fn catalog_at(level: FeatureLevel) -> Catalog {
    let mut catalog = Catalog {
        level,
        ..generate::<CatalogBase>(0).into()
    };
    if level >= FeatureLevel::MEMBERS {
        catalog.members = generate(100);
    }
    if level >= FeatureLevel::COUNTERS {
        let lineages = &mut catalog.lineages;
        lineages.set_column(generate(120), |record| &mut record.settings.conflicts);
    }
    if level >= FeatureLevel::AGREED_TIME {
        catalog.lease_grace = generate(130);
        catalog.zone_states = generate(140);
    }
    if level >= FeatureLevel::WAN {
        generate::<WanTables>(150).read_into(&mut catalog);
        catalog.failures = generate(160);
        catalog.rebuilds = generate(170);
        catalog.recovery = generate(190);
        let lineages = &mut catalog.lineages;
        lineages.set_column(generate(180), |record| &mut record.original_shards);
        lineages.set_column(generate(220), |record| &mut record.settings.pops);
        let keyspace = catalog.keyspaces.values_mut().next().unwrap();
        keyspace.policy.witness = generate(230);
        catalog.keyspaces = BTreeMap::from([(keyspace.id, keyspace.clone())]);
    }
    catalog
}

/// Returns shard metadata with all the fields that `level` stores.
fn shard_meta_at(level: FeatureLevel) -> ShardMeta {
    let mut meta = ShardMeta {
        feature_level: level,
        ..generate::<ShardMetaBase<'_>>(0).into()
    };
    if level >= FeatureLevel::MEMBERS {
        meta.members_revision = 100;
    }
    if level >= FeatureLevel::BACKUPS {
        meta.deletion_log = generate(110);
    }
    if level >= FeatureLevel::COUNTERS {
        meta.conflict_policy = generate_variants().remove(1).1;
        meta.increment_floor_ms = 120;
    }
    if level >= FeatureLevel::AGREED_TIME {
        meta.lww_since_ms = 121;
        meta.ops_lost_before_ms = 122;
    }
    if level >= FeatureLevel::LIVE_BYTES {
        meta.live_bytes = generate(123);
    }
    if level >= FeatureLevel::VISIBLE_BYTES {
        (meta.visible_bytes, meta.loser_bytes) = generate(130);
        (meta.staged, meta.inexact_hashes_before_ms) = generate(131);
    }
    meta
}

fn records_by_level(records: &mut Records) {
    for level in (0..=FeatureLevel::NEWEST.0).map(FeatureLevel) {
        records.catalog(&format!("Catalog.level{level}"), catalog_at(level));
        records.record(
            &format!("ShardMeta.level{level}"),
            &keys::ShardMetaKey::encode(generate(0)),
            shard_meta_at(level),
            keys::ShardMetaKey::encode_record,
            |key, bytes| keys::ShardMetaKey::decode_record(key, bytes),
        );
    }

    records.record(
        "ShardMeta.indexes",
        &keys::ShardMetaKey::encode(generate(0)),
        ShardMeta {
            indexes: generate(0),
            ..shard_meta_at(FeatureLevel::INDEXES)
        },
        keys::ShardMetaKey::encode_record,
        |key, bytes| keys::ShardMetaKey::decode_record(key, bytes),
    );
    records.bytes(
        "IndexEntry",
        &keys::IndexEntryKey::encode(SHARD, generate(0), b"position"),
        &keys::IndexEntryKey::encode_record(HEADER),
    );
}

/// Checks a generated value of a kind whose `encode_record` and `decode_record` have the given form.
macro_rules! generated {
    ($records:ident, $name:literal, $kind:ident($($part:expr),*), |$value:ident| $($argument:expr),+) => {
        $records.record(
            $name,
            &keys::$kind::encode($($part),*),
            generate(20),
            |$value| keys::$kind::encode_record($($argument),+),
            |key, bytes| keys::$kind::decode_record(key, bytes),
        )
    };
    ($records:ident, $name:literal, $kind:ident($($part:expr),*), with header) => {
        $records.record(
            $name,
            &keys::$kind::encode($($part),*),
            (HEADER, generate(20)),
            |(header, value)| keys::$kind::encode_record(*header, value),
            |key, bytes| keys::$kind::decode_record(key, bytes),
        )
    };
}

fn postcard_records(records: &mut Records) {
    generated! { records, "NodeIdentity", NodeIdentityKey(), |identity| identity }
    generated! { records, "PeerStore", PeerStoreKey(NodeId(3)), |store| *store }
    generated! { records, "StoreRejection", StoreRejectionKey(), |rejection| *rejection }
    generated! { records, "StoreOffset", StoreOffsetKey(), |offset| *offset }
    generated! { records, "RecoveryFence", RecoveryFenceKey(), |fence| fence }
    generated! { records, "Users", UsersKey(), |users| HEADER, users }
    generated! { records, "Conflict.losers", ConflictKey(SHARD, KEY), |losers| HEADER, losers }
    generated! { records, "Lease", LeaseKey(SHARD, KEY), with header }
    generated! { records, "LeasedKey", LeasedKey(SHARD, &generate(0), KEY), |op_id| HEADER, *op_id }
    generated! { records, "Intent", IntentKey(SHARD, generate(0)), with header }
    generated! { records, "Decision", DecisionKey(SHARD, generate(0)), with header }
    generated! { records, "TransactionLog.head", LogHeadKey(SHARD, generate(0)), with header }
    generated! { records, "TransactionLog.write", LoggedWriteKey(SHARD, generate(0), 5), with header }
    generated! { records, "DeletionLog", DeletionLogKey(SHARD, 5, KEY), |bytes| HEADER, *bytes }
    generated! { records, "WitnessIndex", WitnessIndexKey(generate(0)), |applied| *applied }
    generated! { records, "Change", LocalChangeKey(SHARD, 5), with header }
    generated! { records, "MirrorShard", MirrorShardKey(SHARD), |progress| progress }
    generated! { records, "MirrorPointer", MirrorPointerKey(SHARD.keyspace), |pointer| pointer }
}

fn small_records(records: &mut Records) {
    records.record(
        "Intent.otherwise_parts",
        &keys::IntentKey::encode(SHARD, generate(0)),
        crate::store::txn_records::TransactionIntent {
            otherwise_parts: Some(3),
            ..generate(0)
        },
        |intent| keys::IntentKey::encode_record(HEADER, intent),
        |key, bytes| keys::IntentKey::decode_record(key, bytes).map(|(_, intent)| intent),
    );
    records.record(
        "Conflict.empty",
        &keys::ConflictKey::encode(SHARD, KEY),
        Vec::new(),
        |losers| keys::ConflictKey::encode_record(HEADER, losers),
        |key, bytes| keys::ConflictKey::decode_record(key, bytes),
    );
    records.bytes(
        "FieldConflict",
        &keys::FieldConflictKey::encode(SHARD, KEY, b"field"),
        &keys::FieldConflictKey::encode_record(HEADER),
    );
    records.bytes(
        "DeleteConflict",
        &keys::DeleteConflictKey::encode(SHARD, KEY),
        &keys::DeleteConflictKey::encode_record(HEADER),
    );
    records.record(
        "Tombstone",
        &keys::TombstoneKey::encode(SHARD, dot(1, 2)),
        KEY.to_vec(),
        |user_key| keys::TombstoneKey::encode_record(HEADER, user_key),
        |key, bytes| keys::TombstoneKey::decode_record(key, bytes).map(<[u8]>::to_vec),
    );
    records.record(
        "RecoveredWrite.writes",
        &keys::RecoveredWriteKey::encode(SHARD, KEY),
        generate::<Vec<_>>(20),
        |writes| keys::RecoveredWriteKey::encode_record(HEADER, writes),
        |key, bytes| keys::RecoveredWriteKey::decode_record(key, bytes),
    );
    records.record(
        "RecoveredWrite.counts",
        &keys::RecoveredWriteKey::counts_key(SHARD),
        generate(20),
        |counts| keys::RecoveredWriteKey::encode_counts(HEADER, *counts),
        |key, bytes| keys::RecoveredWriteKey::decode_counts(key, bytes),
    );
    records.record(
        "Handover",
        &keys::AlterHandoverKey::encode(SHARD),
        generate(20),
        |progress| keys::AlterHandoverKey::encode_record(HEADER, progress),
        |key, bytes| {
            let (engine, mut batch) = (MemoryEngine::new(), Batch::new());
            batch.put(key.to_vec(), bytes.clone());
            engine.write(&batch, Durability::Synced).unwrap();
            keys::AlterHandoverKey::load(&engine, SHARD)
        },
    );

    let expiry = keys::ExpiryKey::encode_record(HEADER);
    records.bytes("Expiry", &keys::ExpiryKey::encode(SHARD, 5, KEY), &expiry);
    let change = keys::MirrorChangeKey::encode_record();
    records.bytes(
        "MirrorChange",
        &keys::MirrorChangeKey::encode(SHARD, 5, KEY),
        &change,
    );
}

fn trimmed_writes(records: &mut Records) {
    let trimmed: keys::TrimmedWrites = generate(20);
    let incarnation = trimmed.incarnation;
    records.record(
        "TrimmedWrites",
        &keys::TrimmedWritesKey::encode(SHARD),
        vec![trimmed],
        |trimmed| keys::TrimmedWritesKey::encode_record(HEADER, &trimmed[0]),
        |key, bytes| {
            let (engine, mut batch) = (MemoryEngine::new(), Batch::new());
            batch.put(key.to_vec(), bytes.clone());
            engine.write(&batch, Durability::Synced).unwrap();
            keys::TrimmedWritesKey::load(&engine, SHARD, incarnation).map(Vec::from_iter)
        },
    );
    records.record(
        "StagedSnapshot",
        &keys::StagedSnapshotKey::encode(GroupId::CONTROL, 7),
        vec![(Bytes::from(KEY), Bytes::from("v"))],
        |page| keys::StagedSnapshotKey::encode_record(page),
        |key, bytes| keys::StagedSnapshotKey::decode_record(key, bytes),
    );
    records.record(
        "StagedPage",
        &keys::StagedPageKey::encode(SHARD, 7),
        [(KEY, "set")].into_iter().collect(),
        |page| keys::StagedPageKey::encode_record(HEADER, page),
        keys::StagedPageKey::decode_record,
    );
    history_records(records);
}

fn history_records(records: &mut Records) {
    records.record(
        "History",
        &keys::HistoryHeadKey::encode(SHARD),
        generate(0),
        |head| keys::HistoryHeadKey::encode_record(HEADER, head),
        |key, bytes| keys::HistoryHeadKey::decode_record(key, bytes).map(|(_, head)| head),
    );
    records.record(
        "InheritedPage",
        &keys::InheritedPageKey::encode(SHARD, 7),
        generate(0),
        |entries: &Vec<_>| keys::InheritedPageKey::encode_record(HEADER, entries),
        |key, bytes| keys::InheritedPageKey::decode_record(key, bytes).map(|(_, page)| page),
    );
}

fn versions(records: &mut Records) {
    let stored_contents = set_of([
        value("v"),
        Content::Tombstone,
        Content::Counter(causal_values::counter().into()),
        causal_values::counter_with_lifetime(),
        Content::CounterExpired(causal_values::counter().into()),
        Content::ValueWithReset("v".into(), causal_values::reset_record().into()),
        Content::TombstoneWithReset(causal_values::reset_record().into()),
        Content::Clear(generate(20)),
    ]);
    let summary = keys::SubkeySummary {
        records: 1,
        fields: 2,
        bytes: 3,
        cutoff_ms: 4,
        written_ms: 5,
        is_recounting: false,
    };
    let recounting = keys::SubkeySummary {
        is_recounting: true,
        ..summary
    };
    let (own, mirrored) = (
        VersionKey::encode(SHARD, KEY),
        keys::MirrorVersionKey::encode(SHARD, KEY, 5),
    );

    let digest = stored_contents.digest(KEY).unwrap();
    records.bytes("SiblingDigest", &[], &digest);
    for (name, key, set, summary, collection) in [
        ("Version.contents", &own, stored_contents, None, None),
        (
            "Version.subkeys",
            &own,
            set_of([value("v")]),
            Some(summary),
            None,
        ),
        (
            "Version.index",
            &own,
            set_of([]),
            Some(recounting),
            Some(generate(20)),
        ),
        (
            "Version.mirrored",
            &mirrored,
            set_of([value("v")]),
            None,
            None,
        ),
    ] {
        records.record(
            name,
            key,
            ((HEADER, set), summary, collection),
            |((header, set), summary, collection): &((_, _), _, Option<Box<_>>)| {
                VersionKey::encode_with_summary(*header, set, *summary, collection.as_deref())
            },
            |key, bytes| {
                Ok::<_, Error>((
                    VersionKey::decode_record(key, bytes)?,
                    VersionKey::subkey_summary(key, bytes)?,
                    VersionKey::collection_state(key, bytes)?,
                ))
            },
        );
    }
}

fn collections(records: &mut Records) {
    for (name, is_leaf, child, members) in [
        ("MemberIndex.leaf", true, 0, 1),
        ("MemberIndex.inner", false, 6, 7),
    ] {
        let entries = vec![keys::IndexEntry {
            name: "m".into(),
            child,
            members,
        }];
        records.record(
            name,
            &keys::MemberIndexKey::encode(SHARD, KEY, 5),
            keys::IndexPage { is_leaf, entries },
            |page| keys::MemberIndexKey::encode_record(HEADER, page),
            keys::MemberIndexKey::decode_record,
        );
    }

    for (name, kind) in [
        ("Subkey.expiry", SubkeyKind::Expiry),
        ("Subkey.clear", SubkeyKind::Clear(b"id")),
        ("Subkey.field", SubkeyKind::Field(b"field")),
    ] {
        let subkey = Subkey { key: KEY, kind };
        records.bytes(name, &[], &subkey.name());
        assert_eq!(Subkey::parse(&subkey.name()), Some(subkey));
    }

    let long = Bytes::from(vec![b'm'; 257]);
    let score = ScoreState::assigned(Score::new(2.5).unwrap(), 6);
    let member = StoredMember {
        suffix: "m".into(),
        value: "m".into(),
        score: score.incremented(Score::new(-1.0).unwrap(), dot(1, 2)),
    };
    records.bytes("Member.long_name", &[], &member_suffix(&long));
    records.bytes(
        "Member.score",
        &[],
        &member.encode(CollectionKind::SortedSet),
    );
    records.bytes("Member.sort_key", &[], &member.sort_key());

    let partial = causal_values::partial_map(MapExtent {
        fields: 1,
        bytes: 2,
        next: Some("next".into()),
        is_too_large: true,
        members: Some((CollectionKind::SortedSet, 3)),
        results: vec![MemberResult {
            members: vec![Member {
                value: "m".into(),
                score: Score::new(2.5).unwrap(),
            }],
            ..generate(20)
        }],
    });
    let whole = set_of([Content::Map(causal_values::map().into())]);
    for (name, set) in [("ReadMap.partial", partial), ("ReadMap.whole", whole)] {
        let mut bytes = Vec::new();
        set.encode(&mut bytes);
        records.bytes(name, &[], &bytes);
        assert_eq!(SiblingSet::decode(&bytes), Ok(set));
    }
}

fn op_ids_and_outbox(records: &mut Records) {
    let with_result = |start, result| keys::OpIdRecord {
        result,
        ..generate(start)
    };
    let members = with_result(30, StoredResult::Members(generate(40)));
    let number = with_result(20, StoredResult::Number(-2));
    let reads = with_result(20, StoredResult::Reads(generate(40)));
    let [named_members, named_number] = [&members, &number].map(|record| keys::OpIdRecord {
        key_start: Bytes::from_static(b"key"),
        ..record.clone()
    });
    for (name, first, second) in [
        ("OpOrder", generate(20), members),
        ("OpOrder.keys", named_number, named_members),
        ("OpOrder.results", number, reads),
    ] {
        let operations = keys::LogEntryOps {
            stamp_ms_max: 6,
            operations: vec![(7, first), (8, second)],
        };
        records.record(
            name,
            &keys::LogEntryOpsKey::encode(SHARD, 5),
            (HEADER, operations),
            |(header, operations)| keys::LogEntryOpsKey::encode_record(*header, operations),
            |key, bytes| keys::LogEntryOpsKey::decode_record(key, bytes),
        );
    }

    let key = keys::OutboxKey::encode(SHARD, dot(1, 2));
    let decode = |key: &[u8], bytes: &Bytes| {
        let record = keys::OutboxKey::decode_record(key, bytes)?;
        Ok::<_, Error>((record.bytes_before, record.change, record.effect))
    };
    let encode = |(before, change, effect): &(u64, u64, Effect)| {
        keys::OutboxKey::encode_record(HEADER, *before, *change, effect).0
    };
    records.record(
        "Outbox.numbered",
        &key,
        (6, 7, generate(20)),
        encode,
        decode,
    );

    // Format 1 is only read. It has no change number.
    let encode_unnumbered = |(before, _, effect): &(u64, u64, Effect)| {
        let effect = record::append(Vec::new(), effect);
        let through = before + u64::try_from(effect.len()).unwrap();
        [
            record::begin(1, HEADER, 0),
            through.to_be_bytes().to_vec(),
            effect,
        ]
        .concat()
    };
    records.record(
        "Outbox.unnumbered",
        &key,
        (6, 0, generate(20)),
        encode_unnumbered,
        decode,
    );
}

fn log_entries(records: &mut Records) {
    let group: GroupId = generate(0);
    let entry = Entry {
        entry_type: 2,
        term: 6,
        index: 5,
        data: b"data".to_vec(),
        context: b"context".to_vec(),
        ..Entry::default()
    };
    records.record(
        "RaftEntry",
        &RaftEntryKey::encode(group, 5),
        entry,
        log_records::encode_entry,
        |_, bytes| log_records::decode_entry(group, 5, bytes),
    );
    for format in [1, log_records::STATE_FORMAT] {
        let mut state: RaftStateRecord = generate(20);
        state.format = format;
        records.record(
            &format!("RaftState.format{format}"),
            &RaftStateKey::encode(group),
            state,
            log_records::encode,
            |_, bytes| log_records::decode_state(group, bytes),
        );
    }

    for (name, agreed_ms) in [
        ("Command.without_time", None),
        ("Command.with_time", Some(300)),
    ] {
        let command = Command {
            agreed_ms,
            ..generate(20)
        };
        records.record(name, &[], command, Command::encode, |_, bytes| {
            Command::decode(bytes)
        });
    }
    records.record(
        "ControlCommand",
        &[],
        generate(20),
        ControlCommand::encode,
        |_, bytes| ControlCommand::decode(bytes),
    );
}

fn mirror_page(records: &mut Records) {
    let simple = |counter: u64, content| {
        let mut sibling = causal_values::plain_sibling(dot(1, counter), content);
        sibling.op_id = Some(OpId {
            stamp_ms: 20 + counter,
            id: (7 << 64) + u128::from(counter),
        });
        let mut set = SiblingSet::new();
        set.apply(
            sibling,
            &CausalContext::from_vector(causal_values::vector(counter - 1)),
            &VersionVector::new(),
        );
        set
    };
    let page = [
        ("key/1", simple(4, value("v"))),
        ("key/2", simple(2, Content::Tombstone)),
        ("key/3", simple(3, value("longer"))),
        ("key/4", set_of([value("v")])),
        ("other", set_of([value("a"), value("b")])),
    ];
    let page = page.map(|(key, set)| (Bytes::from(key), VersionKey::encode_record(HEADER, &set)));

    records.record(
        "MirrorPage",
        &[],
        page.to_vec(),
        |page| codec::encode_page(page),
        |_, bytes| codec::decode_page(bytes),
    );
}

fn tokens_and_hashes(records: &mut Records) {
    let (secret, scope) = (
        TokenKey::new([7; 32]),
        TokenScope {
            cluster: 8,
            keyspace: 9,
        },
    );
    records.record(
        "ContextToken",
        &[],
        context(5),
        |context| context_token::seal(&secret, scope, KEY, context),
        |_, bytes| context_token::open(&secret, scope, KEY, bytes),
    );

    let mut unsplit = SessionVector::new();
    unsplit.join_dot(1, dot(1, 5));
    let mut split = unsplit.clone();
    split.split(2, 4);
    for (name, session) in [
        ("SessionToken.unsplit", unsplit),
        ("SessionToken.split", split),
    ] {
        records.record(
            name,
            &[],
            session,
            |session| session.seal(&secret, scope),
            |_, bytes| SessionVector::open(&secret, scope, bytes),
        );
    }

    records.bytes("KeyHash", &[], &key_hash(KEY).to_be_bytes());
}

#[test]
fn every_record_format_matches_its_sample() {
    let mut records = Records::new(RECORD_SAMPLES);

    records_by_level(&mut records);
    catalog_sections(&mut records);
    postcard_records(&mut records);
    small_records(&mut records);
    trimmed_writes(&mut records);
    versions(&mut records);
    collections(&mut records);
    op_ids_and_outbox(&mut records);
    log_entries(&mut records);
    mirror_page(&mut records);
    tokens_and_hashes(&mut records);
    for format in records.uncovered() {
        records.file.problems.push(format!(
            "{format} has no sample. Add a value for it in {}.",
            file!()
        ));
    }

    records.file.assert_matches();
}

#[test]
fn kind_format_and_section_without_a_sample_are_found() {
    let mut records = Records::new("");

    records.catalog("Catalog.level0", catalog_at(FeatureLevel::FIRST));

    let uncovered = records.uncovered();
    let has = |text: &str| uncovered.iter().any(|format| format == text);
    assert!(
        has("the record kind Users") && !has("the record kind Catalog"),
        "{uncovered:?}"
    );
    assert!(
        has("format 5 of Catalog") && !has("format 4 of Catalog"),
        "{uncovered:?}"
    );
    assert!(
        has("catalog section 1") && !has("catalog section 127"),
        "{uncovered:?}"
    );
}
