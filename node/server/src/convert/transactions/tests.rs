use meridian_causal::{
    CausalContext, Content, Dot, Incarnation, OpId, SiblingSet, ZoneId, context_token,
};
use meridian_core::api::request::ShardRequest;
use meridian_core::api::transaction::{
    ActionResult, KeyChangeIndex, TransactionComparison, TransactionResult,
};
use meridian_core::api::write::WriteIntent;
use meridian_core::catalog::{Catalog, GroupRecord, Keyspace, Policy};
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::limits::{KEY_SIZE_BYTES_MAX, VALUE_SIZE_BYTES_MAX};

use super::*;
use crate::access::Permissions;
use crate::convert::responses::ResponseMeta;

const OP_ID: OpId = OpId { stamp_ms: 5, id: 6 };

fn catalog() -> Catalog {
    let keyspace = Keyspace::new(KeyspaceId(1), "default", 4, Policy::default());
    Catalog {
        revision: 1,
        keyspaces: [(KeyspaceId(1), keyspace)].into(),
        zones: [(ZoneId(1), "us".to_owned())].into(),
        ..Catalog::default()
    }
}

fn with_scope<T>(check: impl FnOnce(RequestScope<'_>) -> T) -> T {
    let catalog = catalog();
    check(
        RequestScope::find(&catalog, "", ZoneId(1), 0)
            .unwrap()
            .with_permissions(Permissions::all()),
    )
}

fn key(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

fn compare(compare: kv::compare::Compare) -> kv::Compare {
    kv::Compare {
        compare: Some(compare),
    }
}

fn unchanged(name: &str, stamp: &'static [u8]) -> kv::Compare {
    compare(kv::compare::Compare::Unchanged(kv::Unchanged {
        key: key(name),
        stamp: stamp.into(),
    }))
}

fn range(shard: u32, stamp: &'static [u8]) -> kv::Compare {
    compare(kv::compare::Compare::RangeUnchanged(kv::RangeStamp {
        shard,
        from: key("a"),
        to: Bytes::new(),
        stamp: stamp.into(),
    }))
}

fn put(name: &str) -> kv::Put {
    kv::Put {
        key: key(name),
        value: key("v"),
        ..kv::Put::default()
    }
}

fn action(put: kv::Put) -> kv::Action {
    kv::Action {
        action: Some(kv::action::Action::Put(put)),
    }
}

fn get(name: &str) -> kv::Action {
    kv::Action {
        action: Some(kv::action::Action::Get(kv::Get {
            key: key(name),
            ..kv::Get::default()
        })),
    }
}

fn then(actions: Vec<kv::Action>) -> kv::Transact {
    kv::Transact {
        then: actions,
        ..kv::Transact::default()
    }
}

fn transaction(wire: kv::Transact) -> Result<Transaction, ApiError> {
    let prepared = with_scope(|scope| scope.prepare_transaction(wire, || 6))?;
    let Request::Shard(ShardRequest::Transact(transaction, _)) = prepared.request else {
        panic!("another request")
    };
    Ok(*transaction)
}

fn rejection_reason(wire: kv::Transact) -> &'static str {
    transaction(wire).unwrap_err().reason()
}

fn compare_rejection_reason(comparison: kv::Compare) -> &'static str {
    rejection_reason(kv::Transact {
        compare: vec![comparison],
        ..kv::Transact::default()
    })
}

#[test]
fn transaction_converts_with_all_comparisons_and_actions() {
    let delete = kv::Delete {
        key: key("c"),
        intent: kv::Intent::IfValue.into(),
        expected: key("old"),
        ..kv::Delete::default()
    };
    let wire = kv::Transact {
        compare: vec![
            unchanged("a", &[0]),
            unchanged("b", &[1, 0, 0, 0, 0, 0, 0, 0, 9]),
            range(3, &[7; 16]),
            compare(kv::compare::Compare::Absent(key("d"))),
        ],
        then: vec![get("a"), action(put("b"))],
        otherwise: vec![kv::Action {
            action: Some(kv::action::Action::Delete(delete)),
        }],
        op_id: None,
    };
    let converted = transaction(wire).unwrap();
    // The first two bytes of a generated id name the anchor.
    assert_eq!(
        OpId {
            id: converted.op_id.id << 16 >> 16,
            ..converted.op_id
        },
        OpId { stamp_ms: 0, id: 6 }
    );
    assert_eq!(
        converted.compare,
        [
            TransactionComparison::Unchanged {
                key: key("a"),
                stamp: None
            },
            TransactionComparison::Unchanged {
                key: key("b"),
                stamp: Some(9)
            },
            TransactionComparison::RangeUnchanged {
                shard: ShardId(3),
                from: key("a"),
                to: Bytes::new(),
                stamp: u128::from_be_bytes([7; 16]),
            },
            TransactionComparison::Absent { key: key("d") },
        ]
    );
    let write = |name: &str, content, intent| TransactionAction::Write {
        key: key(name),
        content,
        intent,
        expires_at_ms: None,
    };
    let put = write("b", Content::Value(key("v")), WriteIntent::Blind);
    assert_eq!(
        converted.then,
        [TransactionAction::Get { key: key("a") }, put]
    );
    let delete = write("c", Content::Tombstone, WriteIntent::IfValue(key("old")));
    assert_eq!(converted.otherwise, [delete]);
}

#[test]
fn shard_of_the_first_write_is_the_anchor() {
    let anchor = |wire| with_scope(|scope| scope.prepare_transaction(wire, || 6).unwrap().shard);
    let shard_for = |text: &str| with_scope(|scope| scope.shard_of(text.as_bytes()));
    for name in ["a", "b", "c", "d", "e"] {
        let wire = then(vec![get("elsewhere"), action(put(name)), action(put("z"))]);
        assert_eq!(anchor(wire), shard_for(name));
    }
}

#[test]
fn stamps_round_trip_and_malformed_stamps_are_rejected() {
    let log = Incarnation::new(ZoneId(1), 7);
    for stamp in [None, Some(0), Some(u64::MAX)] {
        let wire = version_stamps::key_to_wire(stamp, log);
        assert_eq!(version_stamps::key_from_wire(&wire, log).unwrap(), stamp);
    }
    let wire = version_stamps::range_to_wire(77, log);
    assert_eq!(version_stamps::range_from_wire(&wire, log).unwrap(), 77);
    let bad: [&'static [u8]; 5] = [&[], &[0, 0], &[1], &[2, 0, 0, 0, 0, 0, 0, 0, 9], &[1; 10]];
    for stamp in bad {
        assert_eq!(compare_rejection_reason(unchanged("a", stamp)), "BAD_TOKEN");
    }
    for stamp in [&[][..], &[0; 15], &[0; 17]] {
        assert!(version_stamps::range_from_wire(stamp, log).is_err());
    }
}

/// Returns a catalog with one Raft group per shard in the zone. The groups' incarnations are built
/// from `nonce`.
fn catalog_with_nonce(nonce: u64) -> Catalog {
    let mut catalog = catalog();
    for keyspace in catalog.keyspaces.values_mut() {
        let group = |shard| GroupRecord {
            id: GroupId {
                keyspace: keyspace.id,
                shard: ShardId(shard),
                zone: ZoneId(1),
                epoch: 0,
            },
            incarnation: Incarnation::new(ZoneId(1), nonce),
            initial_voters: Vec::new(),
            voters: Vec::new(),
            disk_lost: false,
        };
        keyspace.groups = (0..keyspace.shards).map(group).collect();
    }
    catalog
}

/// Encodes a key's version stamp (index 40) and a range's (77) for the Raft logs in the catalog
/// `issuer`, and returns the values that they decode to for the logs in `receiver`.
fn decode_stamps(issuer: &Catalog, receiver: &Catalog) -> (KeyChangeIndex, u128) {
    let scope = |catalog| {
        RequestScope::find(catalog, "", ZoneId(1), 0)
            .unwrap()
            .with_permissions(Permissions::all())
    };
    let shard = scope(receiver).shard_of(b"a");
    let log = scope(issuer).log_incarnation(shard);
    let wire = [
        kv::compare::Compare::Unchanged(kv::Unchanged {
            key: key("a"),
            stamp: version_stamps::key_to_wire(Some(40), log),
        }),
        kv::compare::Compare::RangeUnchanged(kv::RangeStamp {
            shard: shard.0.into(),
            stamp: version_stamps::range_to_wire(77, log),
            ..kv::RangeStamp::default()
        }),
    ];
    let compares = scope(receiver)
        .comparisons_from_wire(wire.map(compare).into())
        .unwrap();
    let [
        TransactionComparison::Unchanged { stamp, .. },
        TransactionComparison::RangeUnchanged { stamp: range, .. },
    ] = &compares[..]
    else {
        panic!("other comparisons: {compares:?}")
    };
    (*stamp, *range)
}

/// A stamp is a log index, and the same index in another Raft log refers to a different change.
#[test]
fn stamp_matches_only_in_the_incarnation_that_issued_it() {
    let [one, other] = [7, 8].map(catalog_with_nonce);
    assert_eq!(decode_stamps(&one, &one), (Some(40), 77));
    let (stamp, range) = decode_stamps(&one, &other);
    assert_ne!(stamp, Some(40));
    assert_ne!(range, 77);
}

#[test]
fn range_in_a_nonexistent_shard_is_rejected() {
    for shard in [4, u32::from(u16::MAX) + 1, u32::MAX] {
        assert_eq!(
            compare_rejection_reason(range(shard, &[7; 16])),
            "INVALID_ARGUMENT"
        );
    }
}

#[test]
fn key_may_be_written_at_most_once_per_action_list() {
    let twice = then(vec![action(put("a")), action(put("b")), action(put("a"))]);
    assert_eq!(rejection_reason(twice), "INVALID_ARGUMENT");
    let once_in_each = kv::Transact {
        otherwise: vec![action(put("a"))],
        ..then(vec![get("a"), action(put("a"))])
    };
    assert!(transaction(once_in_each).is_ok());
}

#[test]
fn actions_are_validated_like_single_operations() {
    let with = |change: fn(&mut kv::Put)| {
        let mut put = put("a");
        change(&mut put);
        rejection_reason(then(vec![action(put)]))
    };
    assert_eq!(with(|put| put.key = Bytes::new()), "KEY_EMPTY");
    assert_eq!(
        with(|put| put.key = vec![0; KEY_SIZE_BYTES_MAX + 1].into()),
        "KEY_TOO_LARGE"
    );
    assert_eq!(
        with(|put| put.value = vec![0; VALUE_SIZE_BYTES_MAX + 1].into()),
        "VALUE_TOO_LARGE"
    );
    assert_eq!(
        with(|put| put.lease = Some(kv::LeaseRef::default())),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        with(|put| put.context = Bytes::from_static(b"unused")),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        with(|put| put.expected = Bytes::from_static(b"unused")),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        with(|put| {
            put.intent = kv::Intent::IfContext.into();
            put.context = Bytes::from_static(b"forged");
        }),
        "BAD_TOKEN"
    );
}

#[test]
fn empty_transaction_action_or_comparison_is_rejected() {
    assert_eq!(
        rejection_reason(kv::Transact::default()),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        rejection_reason(then(vec![kv::Action::default()])),
        "INVALID_ARGUMENT"
    );
    assert_eq!(
        compare_rejection_reason(kv::Compare::default()),
        "INVALID_ARGUMENT"
    );
}

#[test]
fn transaction_at_the_size_limit_is_accepted_and_a_larger_one_is_rejected() {
    let with_puts = |count: usize| {
        let actions = (0..count).map(|n| action(put(&format!("key {n}"))));
        transaction(then(actions.collect()))
    };
    assert!(with_puts(TRANSACTION_OPERATIONS_MAX).is_ok());
    let error = with_puts(TRANSACTION_OPERATIONS_MAX + 1).unwrap_err();
    assert_eq!(error.reason(), "TRANSACTION_TOO_LARGE");

    let with_last_value = |last: usize| {
        let value = |bytes: usize| vec![0; bytes].into();
        let mut puts = [put("a"), put("b"), put("c")];
        puts[0].value = value(VALUE_SIZE_BYTES_MAX);
        puts[1].value = value(VALUE_SIZE_BYTES_MAX - 3);
        puts[2].value = value(last);
        transaction(then(puts.map(action).into()))
    };
    assert!(with_last_value(0).is_ok());
    assert_eq!(
        with_last_value(1).unwrap_err().reason(),
        "TRANSACTION_TOO_LARGE"
    );
}

#[test]
fn context_token_is_valid_only_for_its_own_key() {
    let mut context = CausalContext::new();
    context.insert(Dot::new(Incarnation::new(ZoneId(1), 9), 4));
    let sealed = with_scope(|scope| {
        let token_key = scope.token_key();
        context_token::seal(&token_key, scope.token_scope(), b"a", &context)
    });
    let covers = |name: &str| {
        compare(kv::compare::Compare::Context(kv::ContextIs {
            key: key(name),
            context: sealed.clone(),
        }))
    };
    let good = kv::Transact {
        compare: vec![covers("a")],
        ..kv::Transact::default()
    };
    let key = key("a");
    assert_eq!(
        transaction(good).unwrap().compare,
        [TransactionComparison::Context { key, context }]
    );
    assert_eq!(compare_rejection_reason(covers("b")), "BAD_TOKEN");
}

#[test]
fn validation_is_split_by_shard() {
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let validate = kv::Validate {
        compare: keys.map(|name| unchanged(name, &[0])).into(),
    };
    let parts = with_scope(|scope| scope.split_validation(validate)).unwrap();
    let shard_of = |key: &Bytes| with_scope(|scope| scope.shard_of(key));
    let mut seen = 0;
    for part in &parts {
        seen += part.compare.len();
        let is_in_shard =
            |one: &TransactionComparison| one.key().is_some_and(|key| shard_of(key) == part.shard);
        assert!(part.compare.iter().all(is_in_shard));
    }
    assert_eq!(seen, keys.len());
    let nothing = kv::Validate::default();
    assert_eq!(
        with_scope(|scope| scope.split_validation(nothing)).unwrap(),
        []
    );
}

fn response_for(transacted: &TransactionResult) -> kv::TransactResponse {
    let keys = ActionKeys {
        level_zones: None,
        then: vec![key("a"), key("b"), key("c")],
        otherwise: vec![key("d")],
    };
    with_scope(|scope| scope.transact_response(transacted, &keys, ResponseMeta::default())).unwrap()
}

fn transacted(succeeded: bool, results: Vec<ActionResult>) -> TransactionResult {
    TransactionResult {
        succeeded,
        results,
        parts: 2,
        zones: vec![ZoneId(1)],
        op_id: OP_ID,
        repeated: false,
        degraded: false,
    }
}

#[test]
fn each_action_of_the_executed_list_gets_its_result() {
    let dot = Dot::new(Incarnation::new(ZoneId(1), 9), 4);
    let written = ActionResult::Written(Some((dot, CausalContext::new())));
    let results = vec![
        ActionResult::Read(SiblingSet::new()),
        written,
        ActionResult::Written(None),
    ];
    let response = response_for(&transacted(true, results));
    assert_eq!((response.parts, response.zones), (2, vec!["us".to_owned()]));
    let [got, local, remote] = response.results.as_slice() else {
        panic!("{} results", response.results.len())
    };
    let has_dot = |result: &kv::ActionResult| match &result.result {
        Some(kv::action_result::Result::Write(receipt)) => receipt.dot.is_some(),
        other => panic!("{other:?}"),
    };
    assert_eq!(got.key, "a");
    assert!(matches!(
        got.result,
        Some(kv::action_result::Result::Get(_))
    ));
    assert!(has_dot(local) && !has_dot(remote));

    let failed = response_for(&transacted(false, vec![ActionResult::Written(None)]));
    assert!(!failed.succeeded);
    assert_eq!(failed.results.first().unwrap().key, "d");
}

#[test]
fn transaction_with_omitted_read_results_fails_and_reports_whether_it_wrote() {
    let keys = ActionKeys {
        level_zones: None,
        then: vec![key("a"), key("b")],
        otherwise: Vec::new(),
    };
    let cases = [
        (vec![ActionResult::Written(None)], kv::Effect::Applied),
        (Vec::new(), kv::Effect::None),
    ];
    for (results, effect) in cases {
        let outcome = transacted(true, results);
        let result =
            with_scope(|scope| scope.transact_response(&outcome, &keys, ResponseMeta::default()));
        let error = result.unwrap_err().into_wire();
        assert_eq!(
            (error.reason.as_str(), error.effect()),
            ("ANSWER_TOO_LARGE", effect)
        );
        assert!(error.op_id.is_some());
    }
}

#[test]
fn repeated_transaction_has_no_results() {
    let response = response_for(&TransactionResult {
        repeated: true,
        ..transacted(true, Vec::new())
    });
    assert!(response.repeated && response.results.is_empty());
}

#[test]
fn clients_and_cores_agree_on_the_shard_of_an_op_id() {
    for (id, shards) in [(0, 1), (7, 5), (u128::MAX, 256), (0xabcd << 112 | 0x63, 85)] {
        let shard = meridian_core::catalog::Sharding::by_key(shards).shard_of_op_id(id);
        assert_eq!(
            u32::from(shard.0),
            meridian_proto::routing::shard_of_op_id(id, shards.into())
        );
    }
}
