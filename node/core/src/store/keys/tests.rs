//! Tests that all storage keys and records round-trip and sort correctly, and that damaged ones are
//! rejected with an error that names the key.

use bytes::Bytes;
use meridian_causal::{
    CausalContext, Content, Dot, Hlc, Incarnation, OpId, Sibling, SiblingSet, VersionVector, ZoneId,
};
use meridian_storage::LOG_FAMILY_FIRST;
use proptest::prelude::*;

use super::raft_log::{RaftEntryKey, RaftStateKey};
use super::*;
use crate::api::lease::LeaseRecord;
use crate::api::lease::LeaseRef;
use crate::api::store_validity::StoreRejection;
use crate::api::write::Effect;
use crate::catalog::Catalog;
use crate::catalog::conflict_policy::ConflictPolicy;
use crate::catalog::feature_level::FeatureLevel;
use crate::catalog::keyspace_settings::Lineages;
use crate::catalog::lease_grace_period::LeaseGraceState;
use crate::catalog::membership::MembershipChanges;
use crate::catalog::users::{User, Users};
use crate::ids::NodeId;
use crate::store::meta::ShardMeta;
use crate::store::record::RecordHeader;

fn any_shard_prefix() -> impl Strategy<Value = ShardPrefix> {
    any::<(u32, u16)>().prop_map(|(keyspace, shard)| ShardPrefix {
        keyspace: KeyspaceId(keyspace),
        shard: ShardId(shard),
    })
}

fn any_group() -> impl Strategy<Value = GroupId> {
    (any_shard_prefix(), any::<(u16, u32)>()).prop_map(
        |(ShardPrefix { keyspace, shard }, (zone, epoch))| GroupId {
            keyspace,
            shard,
            zone: ZoneId(zone),
            epoch,
        },
    )
}

fn any_dot() -> impl Strategy<Value = Dot> {
    (any::<u64>(), 1..u64::MAX)
        .prop_map(|(raw, counter)| Dot::new(Incarnation::from_raw(raw), counter))
}

fn any_header() -> impl Strategy<Value = RecordHeader> {
    any::<(u64, u64)>().prop_map(|(index, hlc)| RecordHeader {
        index,
        hlc: Hlc(hlc),
    })
}

fn any_operations() -> impl Strategy<Value = Vec<(u128, OpIdRecord)>> {
    let operation = (any::<u128>(), any_dot(), any::<(u64, u64, Option<i64>)>());
    let operation = operation.prop_map(|(id, dot, (key_hash, stamp_ms, number))| {
        let context = CausalContext::from_dot(dot);
        let operation = OpIdRecord {
            result: number.map_or(StoredResult::None, StoredResult::Number),
            dot,
            context,
            key_hash,
            stamp_ms,
            key_start: Bytes::new(),
        };
        (id, operation)
    });
    prop::collection::vec(operation, 0..5)
}

fn any_bytes() -> impl Strategy<Value = Bytes> {
    prop::collection::vec(any::<u8>(), 0..20).prop_map(Bytes::from)
}

fn any_effect() -> impl Strategy<Value = Effect> {
    (
        any_bytes(),
        prop::option::of(any_bytes()),
        any_dot(),
        any::<(u64, Option<u64>, Option<(u64, u128)>)>(),
    )
        .prop_map(
            |(key, value, replaced, (written_at, expires_at_ms, op_id))| Effect {
                key,
                content: value.map_or(Content::Tombstone, Content::Value),
                replaced: CausalContext::from_dot(replaced),
                written_at: Hlc(written_at),
                expires_at_ms,
                op_id: op_id.map(|(stamp_ms, id)| OpId { stamp_ms, id }),
                transaction: None,
            },
        )
}

fn single_sibling_set(dot: Dot, value: Bytes) -> SiblingSet {
    let mut set = SiblingSet::new();
    let sibling = Sibling {
        dot,
        content: Content::Value(value),
        written_at: Hlc(5),
        expires_at_ms: None,
        op_id: None,
        transaction: None,
        ttl_change: None,
    };
    set.apply(sibling, &CausalContext::new(), &VersionVector::new());
    set
}

proptest! {
    #[test]
    fn version_round_trips(place in any_shard_prefix(), key in any_bytes(), header in any_header(), dot in any_dot()) {
        let stored = VersionKey::encode(place, &key);
        let set = single_sibling_set(dot, key.clone());
        let record = VersionKey::encode_record(header, &set);
        prop_assert_eq!(VersionKey::user_key(&stored), Ok(&key[..]));
        prop_assert_eq!(VersionKey::decode_borrowed(&stored, &record), Ok((header, set.clone())));
        prop_assert_eq!(VersionKey::decode_record(&stored, &record), Ok((header, set)));
    }

    #[test]
    fn versions_sort_by_key_inside_their_shard(place in any_shard_prefix(), a in any_bytes(), b in any_bytes()) {
        let [stored_a, stored_b] = [&a, &b].map(|key| VersionKey::encode(place, key));
        prop_assert_eq!(a.cmp(&b), stored_a.cmp(&stored_b));
        let (from, to) = VersionKey::range(place, &a, Some(&b));
        prop_assert_eq!((stored_a, stored_b.clone()), (from, to));
        let (from, to) = VersionKey::range(place, &[], None);
        prop_assert!(from <= stored_b && stored_b < to);
    }

    #[test]
    fn conflict_key_round_trips(place in any_shard_prefix(), key in any_bytes()) {
        let stored = ConflictKey::encode(place, &key);
        prop_assert_eq!(ConflictKey::user_key(&stored), Ok(&key[..]));
        let (from, to) = ConflictKey::range(place, &[], None);
        prop_assert!(from <= stored && stored < to);
    }

    #[test]
    fn tombstone_round_trips_and_is_in_ranges_through_its_counter(
        place in any_shard_prefix(), dot in any_dot(), key in any_bytes(), header in any_header(),
    ) {
        let stored = TombstoneKey::encode(place, dot);
        prop_assert_eq!(TombstoneKey::dot(&stored), Ok(dot));
        let record = TombstoneKey::encode_record(header, &key);
        prop_assert_eq!(TombstoneKey::decode_record(&stored, &record), Ok(&key[..]));
        let within = |through| {
            let (from, to) = TombstoneKey::range_through(place, dot.incarnation, through);
            from <= stored && stored < to
        };
        prop_assert!(within(dot.counter) && within(u64::MAX) && !within(dot.counter - 1));
    }

    #[test]
    fn op_order_round_trips_decoded_raw_and_as_summary(
        place in any_shard_prefix(), index: u64, stamp_ms_max: u64, operations in any_operations(), header in any_header(),
    ) {
        let stored = LogEntryOpsKey::encode(place, index);
        let order = LogEntryOps { stamp_ms_max, operations };
        let record = LogEntryOpsKey::encode_record(header, &order);
        prop_assert_eq!(LogEntryOpsKey::index(&stored), Ok(index));
        let (_, opened) = LogEntryOpsKey::parse_record(&stored, &record).unwrap();
        prop_assert_eq!(opened.operations.len(), order.operations.len());
        for ((id, bytes), (own, operation)) in opened.operations.iter().zip(&order.operations) {
            prop_assert_eq!((*id, OpIdRecord::decode(bytes)), (*own, Ok(operation.clone())));
            prop_assert_eq!(*bytes, operation.encode());
        }
        let (_, summary) = LogEntryOpsKey::decode_summary(&stored, &record).unwrap();
        let operations = u32::try_from(order.operations.len()).unwrap();
        prop_assert_eq!(summary, LogEntryOpsSummary { stamp_ms_max, operations, record_bytes: record.len() });
        prop_assert!(LogEntryOpsKey::decode_record(&stored, &record[..record.len() - 1]).is_err());
        prop_assert!(LogEntryOpsKey::decode_record(&stored, &[&record[..], &[0]].concat()).is_err());
        prop_assert_eq!(LogEntryOpsKey::decode_record(&stored, &record), Ok((header, order)));
    }

    #[test]
    fn outbox_record_round_trips_with_its_byte_offsets(
        place in any_shard_prefix(), dot in any_dot(), effect in any_effect(), before in 0..1_u64 << 40, change: u64,
        header in any_header(),
    ) {
        let stored = OutboxKey::encode(place, dot);
        let (record, through) = OutboxKey::encode_record(header, before, change, &effect);
        let read = OutboxKey::decode_record(&stored, &record);
        prop_assert_eq!(read, Ok(OutboxRecord { bytes_before: before, bytes_through: through, change, effect }));
        prop_assert_eq!(OutboxKey::dot(&stored), Ok(dot));
        for end in 0..record.len() {
            prop_assert!(OutboxKey::decode_record(&stored, &record[..end]).is_err());
        }
    }

    #[test]
    fn local_change_round_trips_and_sorts_by_number(
        place in any_shard_prefix(), change in 1..u64::MAX, key in any_bytes(), dot in any_dot(), header in any_header(),
    ) {
        let stored = LocalChangeKey::encode(place, change);
        let local = LocalChange { key, dot };
        let record = LocalChangeKey::encode_record(header, &local);
        prop_assert_eq!(LocalChangeKey::number(&stored), Ok(change));
        prop_assert_eq!(LocalChangeKey::decode_record(&stored, &record), Ok((header, local)));
        prop_assert!(LocalChangeKey::decode_record(&stored, &record[..record.len() - 1]).is_err());
        let within = |first, last| {
            let (from, to) = LocalChangeKey::range(place, first, last);
            from <= stored && stored < to
        };
        prop_assert!(within(change, change) && !within(change + 1, u64::MAX) && !within(0, change - 1));
    }

    #[test]
    fn shard_meta_round_trips(group in any_group(), dot in any_dot(), numbers: [u64; 4]) {
        let mut meta = ShardMeta::new(dot.incarnation);
        meta.received.advance(dot.incarnation, dot.counter);
        [meta.applied, meta.outbox_bytes, meta.op_floor_ms, meta.keys] = numbers;
        let stored = ShardMetaKey::encode(group);
        prop_assert_eq!(ShardMetaKey::decode_record(&stored, &ShardMetaKey::encode_record(&meta)), Ok(meta));
    }

    #[test]
    fn log_entry_is_only_in_the_ranges_of_its_group(group in any_group(), index in 1..u64::MAX) {
        let stored = RaftEntryKey::encode(group, index);
        prop_assert_eq!(RaftEntryKey::index(&stored), Ok(index));
        let within = |(from, to): (Vec<u8>, Vec<u8>)| from <= stored && stored < to;
        prop_assert!(within(RaftEntryKey::all(group)) && within(RaftEntryKey::range(group, index, index + 1)));
        prop_assert!(!within(RaftEntryKey::range(group, 0, index)));
        let other = GroupId { epoch: group.epoch ^ 1, ..group };
        prop_assert!(!within(RaftEntryKey::all(other)));
    }

    #[test]
    fn group_state_ranges_cover_the_shard_but_not_the_raft_log(group in any_group(), key in any_bytes(), dot in any_dot()) {
        prop_assume!(group != GroupId::CONTROL);
        let ranges = group_state_ranges(group);
        let within = |stored: Vec<u8>| ranges.iter().any(|(from, to)| *from <= stored && stored < *to);
        let place = ShardPrefix::from(group);
        prop_assert!(within(VersionKey::encode(place, &key)) && within(ConflictKey::encode(place, &key)));
        prop_assert!(within(TombstoneKey::encode(place, dot)) && within(OutboxKey::encode(place, dot)));
        prop_assert!(within(LogEntryOpsKey::encode(place, 7)));
        prop_assert!(within(LocalChangeKey::encode(place, 7)));
        prop_assert!(within(ShardMetaKey::encode(group)));
        let lease = LeaseRef { name: key.clone(), token: 1 };
        prop_assert!(within(LeaseKey::encode(place, &key)) && within(LeasedKey::encode(place, &lease, &key)));
        prop_assert!(within(ExpiryKey::encode(place, 1, &key)) && within(AlterHandoverKey::encode(place)));
        let other_group = GroupId { epoch: group.epoch ^ 1, ..group };
        prop_assert!(!within(ShardMetaKey::encode(other_group)));
        prop_assert!(!within(RaftEntryKey::encode(group, 1)) && !within(RaftStateKey::encode(group)));
        prop_assert_eq!(RaftStateKey::group(&RaftStateKey::encode(group)), Ok(group));
        prop_assert!(RaftStateKey::group(&RaftStateKey::encode(group)[1..]).is_err());
        let other_shard = ShardPrefix { shard: ShardId(group.shard.0 ^ 1), ..place };
        prop_assert!(!within(VersionKey::encode(other_shard, &key)));
        prop_assert!(!within(CatalogKey::encode()) && !within(NodeIdentityKey::encode()));
        prop_assert!(ranges.is_sorted());
    }

    #[test]
    fn lease_round_trips(place in any_shard_prefix(), name in any_bytes(), token: u64, header in any_header()) {
        let stored = LeaseKey::encode(place, &name);
        let lease = LeaseRecord { token, ttl_ms: 5, owner: 6, acquired: header.hlc };
        let record = LeaseKey::encode_record(header, &lease);
        prop_assert_eq!(LeaseKey::name(&stored), Ok(&name[..]));
        prop_assert_eq!(LeaseKey::decode_record(&stored, &record), Ok((header, lease)));
        let (from, to) = LeaseKey::all(place);
        prop_assert!(from <= stored && stored < to);
        prop_assert!(LeaseKey::decode_record(&stored, &record[..record.len() - 1]).is_err());
    }

    #[test]
    fn attached_key_round_trips_and_is_only_in_the_range_of_its_lease(
        place in any_shard_prefix(), name in any_bytes(), other in any_bytes(), token: u64, key in any_bytes(), header in any_header(),
    ) {
        let lease = LeaseRef { name, token };
        let stored = LeasedKey::encode(place, &lease, &key);
        let op_id = OpId { stamp_ms: 3, id: u128::MAX };
        let record = LeasedKey::encode_record(header, op_id);
        prop_assert_eq!(LeasedKey::decode(&stored), Ok((lease.clone(), &key[..])));
        prop_assert_eq!(LeasedKey::decode_record(&stored, &record), Ok(op_id));
        let within = |(from, to): (Vec<u8>, Vec<u8>)| from <= stored && stored < to;
        prop_assert!(within(LeasedKey::range(place, &lease)) && within(LeasedKey::all(place)));
        let foreign = LeaseRef { name: other, ..lease.clone() };
        prop_assert!(foreign == lease || !within(LeasedKey::range(place, &foreign)));
        let older = LeaseRef { token: token ^ 1, ..lease };
        prop_assert!(!within(LeasedKey::range(place, &older)));
    }

    #[test]
    fn expiry_key_round_trips_and_is_due_from_its_time(place in any_shard_prefix(), at in 1..u64::MAX, key in any_bytes()) {
        let stored = ExpiryKey::encode(place, at, &key);
        prop_assert_eq!(ExpiryKey::decode(&stored), Ok((at, &key[..])));
        let due = |now_ms| {
            let (from, to) = ExpiryKey::due_range(place, now_ms);
            from <= stored && stored < to
        };
        prop_assert!(due(at) && !due(at - 1));
    }

    #[test]
    fn decoding_arbitrary_bytes_never_panics(stored in any_bytes(), record in any_bytes()) {
        let _decided = (
            VersionKey::user_key(&stored).is_ok(),
            VersionKey::decode_record(&stored, &record).is_ok(),
            TombstoneKey::dot(&stored).is_ok(),
            TombstoneKey::decode_record(&stored, &record).is_ok(),
            OpIdRecord::decode(&record).is_ok(),
            LogEntryOpsKey::decode_record(&stored, &record).is_ok(),
            OutboxKey::decode_record(&stored, &record).is_ok(),
            LocalChangeKey::number(&stored).is_ok(),
            LocalChangeKey::decode_record(&stored, &record).is_ok(),
            ShardMetaKey::decode_record(&stored, &record).is_ok(),
            CatalogKey::decode_record(&stored, &record).is_ok(),
            UsersKey::decode_record(&stored, &record).is_ok(),
            RaftEntryKey::index(&stored).is_ok(),
            LeaseKey::decode_record(&stored, &record).is_ok(),
            LeasedKey::decode(&stored).is_ok(),
            LeasedKey::decode_record(&stored, &record).is_ok(),
            ExpiryKey::decode(&stored).is_ok(),
            describe(&stored),
        );
    }
}

#[test]
fn node_records_round_trip() {
    let catalog = Catalog {
        cluster: "c".into(),
        revision: 9,
        ..Catalog::default()
    };
    let header = RecordHeader {
        index: 3,
        hlc: Hlc(4),
    };
    let record = CatalogKey::encode_record(header, &catalog);
    assert_eq!(
        CatalogKey::decode_record(&CatalogKey::encode(), &record),
        Ok((header, catalog))
    );
    let ranges = group_state_ranges(GroupId::CONTROL);
    let within = |key: Vec<u8>| ranges.iter().any(|(from, to)| *from <= key && key < *to);
    assert!(within(CatalogKey::encode()) && within(UsersKey::encode()));
    assert!(ranges.is_sorted() && !within(NodeIdentityKey::encode()));
    let users = Users {
        revision: 4,
        users: [("alice".to_owned(), User::default())].into(),
        ..Users::default()
    };
    let record = UsersKey::encode_record(header, &users);
    assert_eq!(
        UsersKey::decode_record(&UsersKey::encode(), &record),
        Ok(users)
    );

    let identity = NodeIdentity {
        cluster: "c".into(),
        node: NodeId(4),
        store: u128::MAX,
        admitted_generation: Some(2),
    };
    let record = NodeIdentityKey::encode_record(&identity);
    assert_eq!(
        NodeIdentityKey::decode_record(&NodeIdentityKey::encode(), &record),
        Ok(identity)
    );

    let rejection = StoreRejection::Replaced;
    assert_eq!(
        StoreRejectionKey::decode_record(
            &StoreRejectionKey::encode(),
            &StoreRejectionKey::encode_record(rejection)
        ),
        Ok(rejection)
    );

    let offset = StoreOffsetKey::encode_record(u64::MAX);
    assert_eq!(
        StoreOffsetKey::decode_record(&StoreOffsetKey::encode(), &offset),
        Ok(u64::MAX)
    );

    let store_key = PeerStoreKey::encode(NodeId(8));
    assert_eq!(PeerStoreKey::node(&store_key), Ok(NodeId(8)));
    assert_eq!(
        PeerStoreKey::decode_record(&store_key, &PeerStoreKey::encode_record(77)),
        Ok(77)
    );
    let (from, to) = PeerStoreKey::range();
    assert!(from <= store_key && store_key < to);
}

#[test]
fn kinds_have_distinct_numbers_in_the_right_column_family() {
    for (n, kind) in RecordKind::ALL.into_iter().enumerate() {
        assert_eq!(RecordKind::from_number(kind.number()), Some(kind));
        assert!(
            RecordKind::ALL[n + 1..]
                .iter()
                .all(|other| other.number() > kind.number())
        );
        let short_lived = matches!(
            kind,
            RecordKind::Outbox
                | RecordKind::RaftEntry
                | RecordKind::RaftState
                | RecordKind::Change
                | RecordKind::StagedSnapshot
                | RecordKind::StagedPage
                | RecordKind::MirrorChange
        );
        assert_eq!(kind.number() >= LOG_FAMILY_FIRST, short_lived, "{kind:?}");
    }
    assert_eq!(RecordKind::from_number(0x7f), None);
}

#[test]
fn outbox_record_of_the_older_format_has_change_number_zero() {
    let prefix = ShardPrefix {
        keyspace: KeyspaceId(3),
        shard: ShardId(4),
    };
    let effect = Effect {
        key: "k".into(),
        content: Content::Value("v".into()),
        replaced: CausalContext::new(),
        written_at: Hlc(5),
        expires_at_ms: None,
        op_id: None,
        transaction: None,
    };
    let store_key = OutboxKey::encode(prefix, Dot::new(Incarnation::from_raw(9), 1));
    let mut body = crate::store::record::append(Vec::new(), &effect);
    let bytes_through = 10 + u64::try_from(body.len()).unwrap();
    let mut record = crate::store::record::begin(1, RecordHeader::default(), 40);
    record.extend_from_slice(&bytes_through.to_be_bytes());
    record.append(&mut body);
    let expected = OutboxRecord {
        bytes_before: 10,
        bytes_through,
        change: 0,
        effect,
    };
    assert_eq!(OutboxKey::decode_record(&store_key, &record), Ok(expected));
    for end in 0..record.len() {
        assert!(OutboxKey::decode_record(&store_key, &record[..end]).is_err());
    }
    let [format, ..] = &mut record[..] else {
        panic!("a record is not empty")
    };
    *format = 3;
    let error = OutboxKey::decode_record(&store_key, &record).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("unsupported format 3 (expected 2)"),
        "{error}"
    );
}

#[test]
fn describe_formats_kind_suffix_and_shard() {
    let prefix = ShardPrefix {
        keyspace: KeyspaceId(3),
        shard: ShardId(4),
    };
    assert_eq!(
        describe(&VersionKey::encode(prefix, b"a\xff")),
        r#"Version "a\xff" of shard 3/4"#
    );
    assert_eq!(
        describe(&[0x7f, 0, 0, 0, 1, 0, 2]),
        r#"kind 127 "" of shard 1/2"#
    );
    assert_eq!(describe(b"\x01ab"), r#"key "\x01ab""#);
}

#[test]
fn shard_meta_of_an_obsolete_format_is_rejected() {
    let group = GroupId {
        keyspace: KeyspaceId::DEFAULT,
        ..GroupId::CONTROL
    };
    let store_key = ShardMetaKey::encode(group);
    let meta = ShardMeta::new(Incarnation::new(ZoneId(1), 7));
    let mut record = ShardMetaKey::encode_record(&meta).to_vec();
    assert_eq!(ShardMetaKey::decode_record(&store_key, &record), Ok(meta));
    for format in 1..7 {
        record[0] = format;
        assert!(ShardMetaKey::decode_record(&store_key, &record).is_err());
    }
}

/// Round-trips a catalog and a shard's metadata at `level`, and returns their two format numbers.
fn formats_at(level: FeatureLevel) -> [u8; 2] {
    let has_members = level >= FeatureLevel::MEMBERS;
    let policy = ConflictPolicy::Newest { keep_ms: 7 };
    let policy = (level >= FeatureLevel::COUNTERS).then_some(policy);
    let mut lineages = Lineages::default();
    lineages.update(KeyspaceId(1), |record| record.settings.conflicts = policy);
    let catalog = Catalog {
        revision: 1,
        level,
        members: MembershipChanges {
            last_node: NodeId(if has_members { 7 } else { 0 }),
            ..MembershipChanges::default()
        },
        lineages,
        lease_grace: LeaseGraceState {
            in_grace: (level >= FeatureLevel::AGREED_TIME)
                .then_some(GroupId::CONTROL)
                .into_iter()
                .collect(),
            ..LeaseGraceState::default()
        },
        ..Catalog::default()
    };
    let meta = ShardMeta {
        feature_level: level,
        members_revision: if has_members { 5 } else { 0 },
        conflict_policy: policy.unwrap_or_default(),
        lww_since_ms: if level >= FeatureLevel::AGREED_TIME {
            9
        } else {
            0
        },
        ops_lost_before_ms: if level >= FeatureLevel::AGREED_TIME {
            8
        } else {
            0
        },
        ..ShardMeta::new(Incarnation::new(ZoneId(1), 7))
    };
    let catalog_record = CatalogKey::encode_record(RecordHeader::default(), &catalog);
    let meta_record = ShardMetaKey::encode_record(&meta);
    let read = CatalogKey::decode_record(&CatalogKey::encode(), &catalog_record);
    assert_eq!(read.map(|(_, read)| read), Ok(catalog));
    let store_key = ShardMetaKey::encode(GroupId::CONTROL);
    assert_eq!(
        ShardMetaKey::decode_record(&store_key, &meta_record),
        Ok(meta)
    );
    [catalog_record[0], meta_record[0]]
}

#[test]
fn records_keep_older_formats_until_the_feature_level_is_raised() {
    assert_eq!(formats_at(FeatureLevel::FIRST), [4, 7]);
    assert_eq!(formats_at(FeatureLevel::EQUAL_SIBLINGS), [5, 8]);
    assert_eq!(formats_at(FeatureLevel::MEMBERS), [6, 9]);
    assert_eq!(formats_at(FeatureLevel::EARLY_EXPIRY_REPAIR), [6, 9]);
    assert_eq!(formats_at(FeatureLevel::BACKUPS), [6, 10]);
    assert_eq!(formats_at(FeatureLevel::COUNTERS), [7, 11]);
    assert_eq!(formats_at(FeatureLevel::AGREED_TIME), [8, 12]);
}

#[test]
fn catalog_with_an_unknown_feature_level_is_rejected() {
    let level = FeatureLevel(FeatureLevel::NEWEST.0 + 1);
    let catalog = Catalog {
        level,
        ..Catalog::default()
    };
    let record = CatalogKey::encode_record(RecordHeader::default(), &catalog);
    let error = CatalogKey::decode_record(&CatalogKey::encode(), &record);
    let error = error.unwrap_err().to_string();
    assert!(error.contains("a newer release"), "{error}");
}
