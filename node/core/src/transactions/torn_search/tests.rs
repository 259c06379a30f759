//! Searches of a keyspace of two shards, whose zone 1 is lost and whose zones 2 and 3 survive.

use meridian_causal::TransactionTag;

use super::*;
use crate::api::transaction_log::{LogGap, LogHead, LogPage, LoggedWrite};
use crate::catalog::{GroupRecord, Policy};
use crate::ids::{GroupId, KeyspaceId};

const ID: KeyspaceId = KeyspaceId(1);

fn catalog_with(zones: &[u16]) -> Catalog {
    let group = |zone, shard| GroupRecord {
        id: GroupId {
            keyspace: ID,
            shard: ShardId(shard),
            zone: ZoneId(zone),
            epoch: 0,
        },
        incarnation: Incarnation::new(ZoneId(zone), shard.into()),
        initial_voters: Vec::new(),
        voters: Vec::new(),
        disk_lost: false,
    };
    let keyspace = Keyspace {
        groups: zones
            .iter()
            .flat_map(|zone| [group(*zone, 0), group(*zone, 1)])
            .collect(),
        ..Keyspace::new(ID, "orders", 2, Policy::default())
    };
    Catalog {
        level: crate::catalog::feature_level::FeatureLevel::NEWEST,
        zones: zones
            .iter()
            .map(|zone| (ZoneId(*zone), format!("z{zone}")))
            .collect(),
        keyspaces: [(ID, keyspace)].into(),
        ..Catalog::default()
    }
}

fn catalog_after_loss() -> Catalog {
    let mut catalog = catalog_with(&[2, 3]);
    catalog.record_losses(&catalog_with(&[1, 2, 3]));
    catalog
}

/// The log of a zone that has received the transactions `1..=received`, one per second, and has logged those
/// after `gap`. It returns pages of ten.
fn page(query: &LogQuery, gap: u64, received: u64) -> LogPage {
    let write = |number: u64| LoggedWrite {
        counter: number,
        tag: TransactionTag {
            id: number.into(),
            parts: 2,
        },
        at_ms: number * 1000,
        key: format!("{}/{number}", query.group.shard.0).into(),
    };
    let length = received.saturating_sub(gap);
    let positions = (0..length.min(query.before)).rev().take(10);
    LogPage {
        received,
        head: LogHead {
            length,
            gap: LogGap {
                through: gap,
                at_ms: gap * 1000,
            },
        },
        writes: positions
            .map(|position| write(gap + position + 1))
            .collect(),
    }
}

/// `logs` returns the gap and the last transaction for a zone and a shard, or `None` for a failure.
fn search(catalog: &Catalog, logs: impl Fn(u16, u16) -> Option<(u64, u64)>) -> TornReport {
    let mut search = TornSearch::new(catalog, &catalog.keyspaces[&ID], 1_000_000);
    let respond = |query: &LogQuery| {
        let (gap, received) =
            logs(query.group.zone.0, query.group.shard.0).ok_or(Error::NoQuorum)?;
        Ok(Response::TransactionLog(Box::new(page(
            query, gap, received,
        ))))
    };
    while !search.queries().is_empty() {
        search.record(search.queries().iter().map(respond).collect());
    }
    search.finish()
}

fn listed(report: &TornReport) -> Vec<(u128, bool)> {
    report
        .transactions
        .iter()
        .map(|found| (found.id, found.is_certain))
        .collect()
}

#[test]
fn transaction_is_torn_only_if_no_zone_has_its_other_part() {
    let report = search(&catalog_after_loss(), |zone, shard| {
        Some((0, if shard == 0 { 34 } else { 30 + u64::from(zone) }))
    });

    assert_eq!(listed(&report), [(34, true)]);
    assert_eq!(
        report.transactions[0].surviving_keys,
        [Bytes::from("0/34")].into()
    );
    assert_eq!(
        (report.lost_zones, report.omissions),
        (vec!["z1".to_owned()], [].into())
    );
}

#[test]
fn gap_long_before_the_loss_neither_lists_transactions_nor_limits_the_report() {
    let report = search(&catalog_after_loss(), |_, shard| {
        Some([(0, 91), (40, 90)][usize::from(shard)])
    });
    assert_eq!(
        (listed(&report), report.omissions),
        (vec![(91, true)], [].into())
    );
}

#[test]
fn gap_of_one_zone_is_filled_by_another() {
    let report = search(&catalog_after_loss(), |zone, _| {
        Some(if zone == 2 { (30, 30) } else { (0, 30) })
    });
    assert_eq!((listed(&report), report.omissions), (vec![], [].into()));
}

#[test]
fn gap_near_the_loss_makes_the_report_incomplete() {
    let report = search(&catalog_after_loss(), |_, shard| {
        Some([(0, 3), (1, 2)][usize::from(shard)])
    });

    assert_eq!(listed(&report), [(1, false), (3, false)]);
    assert_eq!(report.omissions, [Omission::RecordsStartAt(1000)].into());
}

#[test]
fn unfinished_anti_entropy_round_makes_the_report_incomplete() {
    let report = search(&catalog_after_loss(), |_, _| Some((50, 30)));
    assert!(report.omissions.contains(&Omission::InterruptedAntiEntropy));
}

#[test]
fn zone_that_does_not_respond_makes_the_report_incomplete_and_uncertain() {
    let report = search(&catalog_after_loss(), |zone, shard| {
        (zone == 2).then_some((0, 1 + u64::from(shard)))
    });

    assert_eq!(listed(&report), [(2, false)]);
    assert_eq!(
        report.omissions,
        [Omission::ZoneUnavailable("z3".to_owned())].into()
    );
}

#[test]
fn report_is_incomplete_after_an_alter() {
    let mut altered = catalog_after_loss();
    altered.losses.get_mut(&ID).unwrap().keyspace = KeyspaceId(9);

    assert_eq!(
        search(&altered, |_, _| None).omissions,
        [Omission::Altered].into()
    );

    assert_eq!(
        search(&catalog_with(&[2, 3]), |_, _| None),
        TornReport::default()
    );
}
