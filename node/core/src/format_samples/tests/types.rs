//! Pins the postcard layout of every variant of every enum, and of the structs that are stored or
//! sent on their own. Other structs are pinned by the samples that contain them.

use std::collections::BTreeSet;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::generator::{generate, generate_variants};
use super::sample_file::{SampleFile, expect_equal, from_hex, to_hex};
use crate::format_samples::samples::{Sample, TYPE_SAMPLES};
use crate::format_samples::tokens::{Token, for_each_token};
use crate::store::record;
use crate::{api, catalog, consensus, control, erasure, error, format, log, scrub, store};

macro_rules! check_each {
    ($check:ident, $file:expr, [$($type:ty,)*]) => {
        $($check::<$type>($file);)*
    };
}

fn check_api_enums(file: &mut SampleFile) {
    check_each! { check_enum, file, [
        api::alter_handover::LeaseRecordCursor,
        api::backup::BackupSelection,
        api::erasure::Trace,
        api::fast_path::FastPathBody,
        api::field_selection::FieldSelection,
        api::internal_requests::InternalRequest,
        api::internal_requests::InternalResponse,
        api::key_count::CountKind,
        api::key_count::KeyCount,
        api::mirror::MirrorRequest,
        api::node_requests::NodeRequest,
        api::quorum_recovery::RecoveryStep,
        api::read_levels::OnReplicaBehind,
        api::recovered_writes::RecoveredWriteOutcome,
        api::request::AlterAction,
        api::request::KeyspaceAction,
        api::request::Query,
        api::request::ReadLevel,
        api::request::ReadResult,
        api::request::ScanFilter,
        api::store_validity::StoreRejection,
        api::transaction::ActionResult,
        api::transaction::TransactionAction,
        api::transaction::TransactionComparison,
        api::transaction::TxnDecision,
        api::users::GrantScopeByName,
        api::users::UsersRequest,
        api::watch::ChangesRequest,
        api::watch::WatchResult,
        api::watch::WatchSelection,
        api::write::KeyLimitExceeded,
        api::write::WriteIntent,
    ]}
}

fn check_other_enums(file: &mut SampleFile) {
    check_each! { check_enum, file, [
        catalog::conflict_policy::ConflictPolicy,
        catalog::GroupReport,
        catalog::indexes::FieldType,
        catalog::keyspace_settings::Setting,
        catalog::LeaseGraceReport,
        catalog::MirrorMoveStep,
        catalog::WriteRecoveryStatus,
        catalog::lease_transfer::LeaseTransfer,
        catalog::lock_policy::LockPolicy,
        catalog::pop_policy::PopPolicy,
        catalog::replication_policy::AckRequirement,
        catalog::replication_policy::DefaultReadLevel,
        catalog::replication_policy::Mode,
        catalog::replication_policy::OnLagExceeded,
        catalog::replication_policy::OnZoneLoss,
        catalog::users::GrantScope,
        catalog::users::Permission,
        catalog::wan_settings::ReadLeases,
        catalog::zone_copies::Fill,
        catalog::zones::RetirementStage,
        consensus::conf_change::MemberChange,
        control::FailureVerdict,
        erasure::ErasureStage,
        error::EffectStatus,
        error::Error,
        format::control_op::RestoreOp,
        format::control_op::WireOp,
        catalog::quotas::QuotaChange,
        catalog::leader_layout::LeaderChange,
        catalog::leader_layout::LeaderLayout,
        format::keyspace_change::WireWanChange,
        format::request::WireBackupRequest<'static>,
        format::request::WireRequest<'static>,
        format::response::WireResponse<'static>,
        log::command::BackupEvent,
        log::command::Op,
        log::command::PageOrigin,
        log::command::ZoneFenceStage,
        meridian_causal::CollectionKind,
        meridian_causal::Content,
        meridian_causal::FieldChange,
        meridian_causal::ListEnd,
        meridian_causal::MemberAction,
        meridian_causal::MemberFailure,
        meridian_causal::RangeBounds,
        meridian_causal::UpdateError,
        std::ops::Bound<meridian_causal::Score>,
        Result<api::request::Response, error::Error>,
    ]}
}

fn check_structs(file: &mut SampleFile) {
    check_each! { check_struct, file, [
        api::fast_path::FastPathMessage,
        api::lease::LeaseRecord,
        api::mirror::ServedGeneration,
        api::recovered_writes::RecoveredWrite,
        api::recovered_writes::RecoveredWriteCounts,
        api::replica_health::ReplicaHealth,
        api::transaction::ViewHandle,
        api::write::Effect,
        catalog::lease_grace_period::LeaseGraceState,
        catalog::membership::MembershipChanges,
        catalog::node_failures::NodeFailures,
        catalog::quorum_recovery::RecoveryFence,
        catalog::quorum_recovery::RecoveryState,
        catalog::rebuilds::Rebuilds,
        catalog::users::Users,
        catalog::zone_copies::ZoneCopies,
        catalog::zones::ZoneStates,
        consensus::log_records::RaftStateRecord,
        control::ControlCommand,
        erasure::NodeSurvey,
        format::catalog::CatalogBase,
        format::catalog::WanTables,
        format::shard_meta::ShardMetaBase<'static>,
        log::command::Command,
        scrub::comparison::PageHashes,
        scrub::comparison::PageRequest,
        scrub::value_repair::ValueRequest,
        store::keys::CollectionState,
        store::keys::HandoverProgress,
        store::keys::LocalChange,
        store::keys::MirrorShardRecord,
        store::keys::NodeIdentity,
        store::keys::OpIdRecord,
        store::keys::TrimmedWrites,
        store::meta::DeletionLogState,
        store::shard_indexes::ShardIndexes,
        store::txn_records::CommitDecision,
        store::txn_records::TransactionIntent,
    ]}
}

fn check_enum<T: Serialize + DeserializeOwned>(file: &mut SampleFile) {
    for (name, value) in generate_variants::<T>() {
        check_value(file, &name, &value);
    }
}

fn check_struct<T: Serialize + DeserializeOwned>(file: &mut SampleFile) {
    let path = std::any::type_name::<T>().split('<').next().unwrap();
    let name = path.rsplit("::").next().unwrap();
    check_value(file, name, &generate::<T>(0));
}

/// Checks that the sample's bytes decode to the value that it describes, and that this value encodes
/// to the same bytes. `proposal` is used only for a sample that is missing or outdated.
fn check_value<T: Serialize + DeserializeOwned>(file: &mut SampleFile, name: &str, proposal: &T) {
    let encode = |value: &T| to_hex(&record::append(Vec::new(), value));
    let current = format!("{} {}", encode(proposal), describe(proposal));

    file.check(name, &current, |sample| {
        let value: T =
            record::decode_body(&from_hex(sample.hex)?).map_err(|error| error.to_string())?;
        expect_equal(sample.description, &describe(&value))?;
        expect_equal(sample.hex, &encode(&value))?;
        expect_equal(
            outer_variant(sample.description),
            outer_variant(&describe(proposal)),
        )
    });
}

/// Returns the `Enum::Variant` with which a description begins. For a struct it is empty.
fn outer_variant(description: &str) -> &str {
    description.split(['(', '{']).next().unwrap_or("")
}

/// Formats `value` with the names of its variants and fields, and the types of its numbers.
fn describe(value: &impl Serialize) -> String {
    let mut text = String::new();
    let mut is_after_name = false;
    for_each_token(value, &mut |token| {
        let is_attached = match token {
            Token::Open(_) => is_after_name,
            Token::Close(_) => true,
            Token::Variant(..)
            | Token::Field(_)
            | Token::Word(_)
            | Token::Scalar(..)
            | Token::Bytes(_) => false,
        };
        if !(is_attached || text.is_empty() || text.ends_with(['(', '[', '{', '='])) {
            text.push(' ');
        }

        is_after_name = matches!(token, Token::Variant(..) | Token::Word(_));
        let piece = match token {
            Token::Variant(name, variant) => format!("{name}::{variant}"),
            Token::Field(name) => format!("{name}="),
            Token::Word(word) => word.to_owned(),
            Token::Scalar(value, "&str") => format!("'{value}'"),
            Token::Scalar(value, "bool") => value.to_string(),
            Token::Scalar(value, kind) => format!("{value}{kind}"),
            Token::Bytes(bytes) => format!("0x{}", to_hex(bytes)),
            Token::Open(bracket) | Token::Close(bracket) => bracket.to_string(),
        };
        text.push_str(&piece);
    })
    .unwrap();
    text
}

/// Returns the enums that occur inside the samples of `text`, but have no samples of their own.
fn unpinned_enums(text: &str) -> BTreeSet<&str> {
    fn enum_name(word: &str) -> Option<&str> {
        Some(word.split_once("::")?.0)
    }
    let samples = || text.lines().filter_map(Sample::parse);
    let pinned: BTreeSet<&str> = samples()
        .filter_map(|sample| enum_name(sample.name))
        .collect();

    let words = samples().flat_map(|sample| sample.description.split([' ', '(', '[', '{', '=']));
    words
        .filter_map(enum_name)
        .filter(|name| !pinned.contains(name))
        .collect()
}

#[test]
fn every_type_and_variant_matches_its_sample() {
    let mut file = SampleFile::new("types.txt", TYPE_SAMPLES);

    check_api_enums(&mut file);
    check_other_enums(&mut file);
    check_structs(&mut file);
    for name in unpinned_enums(TYPE_SAMPLES) {
        file.problems.push(format!(
            "the enum {name} has no samples. Add it to a list in {}.",
            file!()
        ));
    }

    file.assert_matches();
}

#[test]
fn nested_enum_without_samples_is_found() {
    let text = "0 A::X 0000 A::X{b=B::Y c=[C::Z]}\n0 C::Z 00 C::Z\n";

    assert_eq!(unpinned_enums(text), BTreeSet::from(["B"]));
}

/// Returns the samples of the enum `name` that the working type `T` does not encode as it decoded them.
fn lossy_samples<T: Serialize + DeserializeOwned>(name: &str) -> Vec<&'static str> {
    let samples: Vec<_> = TYPE_SAMPLES
        .lines()
        .filter_map(Sample::parse)
        .filter(|sample| {
            sample
                .name
                .split_once("::")
                .is_some_and(|(outer, _)| outer == name)
        })
        .collect();
    assert!(!samples.is_empty(), "{name} has no samples");

    let is_lossy = |sample: &Sample<'_>| {
        let value: T = record::decode_body(&from_hex(sample.hex).unwrap()).unwrap();
        to_hex(&record::append(Vec::new(), &value)) != sample.hex
    };
    samples
        .into_iter()
        .filter(is_lossy)
        .map(|sample| sample.name)
        .collect()
}

#[test]
fn working_types_keep_everything_that_their_layouts_carry() {
    assert_eq!(lossy_samples::<api::request::Response>("Response"), [""; 0]);
    assert_eq!(lossy_samples::<control::ControlOp>("ControlOp"), [""; 0]);
    assert_eq!(
        lossy_samples::<api::request::Request>("Request"),
        ["Request::ForwardToHome"]
    );
}

/// Returns the problems of an enum `Op` with these variants, compared with a released one.
macro_rules! problems_of {
    ($($variants:tt)*) => {{
        #[derive(Serialize, Deserialize)]
        enum Op { $($variants)* }

        let released = "0 Op::Put 000102 Op::Put{key=1u64 value=2u64}\n0 Op::Get 01 Op::Get\n0 Op::Stop 02 Op::Stop\n";
        let mut file = SampleFile::new("types.txt", released);
        check_enum::<Op>(&mut file);
        file.into_problems().join("\n")
    }};
}

#[test]
fn change_to_a_released_layout_fails_and_offers_no_new_line() {
    assert_eq!(
        problems_of!(
            Put {
                key: u64,
                value: u64
            },
            Get,
            Stop
        ),
        ""
    );

    for problems in [
        problems_of!(
            Put {
                key: u64,
                value: u64
            },
            Stop,
            Get
        ),
        problems_of!(
            Put {
                value: u64,
                key: u64
            },
            Get,
            Stop
        ),
        problems_of!(
            Put {
                key: u64,
                value: u32
            },
            Get,
            Stop
        ),
        problems_of!(Put { key: u64, value: u64, ttl: Option<u64> }, Get, Stop),
        problems_of!(Put { key: u64 }, Get, Stop),
    ] {
        assert!(
            problems.starts_with("the released format Op::"),
            "{problems}"
        );
        assert!(!problems.contains("types.txt"), "{problems}");
    }
}

#[test]
fn new_variant_fails_with_the_line_to_add() {
    let problems = problems_of!(
        Put {
            key: u64,
            value: u64
        },
        Get,
        Stop,
        Wait(u16)
    );

    let level = catalog::feature_level::FeatureLevel::NEWEST;
    assert!(
        problems.ends_with(&format!("types.txt:\n{level} Op::Wait 0301 Op::Wait(1u16)")),
        "{problems}"
    );
}
