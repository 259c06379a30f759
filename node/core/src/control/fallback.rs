//! Chooses the retained copy from which a keyspace is filled, when a promotion finds no generation
//! of the mirror, or a quorum recovery continues from replicas that may be incomplete.
//!
//! The catalog knows only which nodes may hold a retained copy. They report what they have, and the
//! choice is made once every holder that is up has reported.

use meridian_causal::ZoneId;

use crate::catalog::zone_copies::{
    Fallback, FallbackSource, Fill, RetainedReport, RetainedStates, choose_source,
};
use crate::catalog::{Catalog, GroupRecord, Keyspace, PromotionPoint};
use crate::ids::KeyspaceId;

/// Returns whether `zone` has retained a copy of an earlier keyspace of `lineage`.
pub(super) fn has_retained_copy(catalog: &Catalog, lineage: KeyspaceId, zone: ZoneId) -> bool {
    let mut copies = catalog.copies.retained_of(lineage);
    copies.any(|((_, other), _)| other == zone)
}

/// Starts the search for a retained copy for the promotion of a mirror of `old`, unless it has
/// started. Returns `false` if the promoted zone has retained none.
pub(super) fn start_for_promotion(catalog: &mut Catalog, old: KeyspaceId) -> bool {
    let promoted = catalog.keyspaces.get(&old).and_then(|old| {
        Some((
            old.lineage,
            old.alter.as_ref()?.successor,
            old.promotion()?.zone,
        ))
    });
    let Some((lineage, successor, zone)) =
        promoted.filter(|(lineage, _, zone)| has_retained_copy(catalog, *lineage, *zone))
    else {
        return false;
    };

    let fallbacks = &mut catalog.copies.fallbacks;
    fallbacks
        .entry(successor)
        .or_insert_with(|| search(lineage, Some(zone)));
    true
}

/// Makes the groups of `keyspace`, which has lost its quorum, merge a retained copy if one has
/// survived. Without one, the replicas from which they continue are all that is left.
pub(super) fn start_for_recovery(catalog: &mut Catalog, keyspace: &Keyspace) {
    let copies = &mut catalog.copies;
    copies
        .fills
        .retain(|group, _| group.keyspace != keyspace.id);
    if copies.retained_of(keyspace.lineage).next().is_none() {
        return;
    }

    let groups = keyspace.groups.iter();
    copies
        .fills
        .extend(groups.map(|group| (group.id, Fill::AwaitingFallback)));
    copies
        .fallbacks
        .insert(keyspace.id, search(keyspace.lineage, None));
}

fn search(lineage: KeyspaceId, zone: Option<ZoneId>) -> Fallback {
    Fallback {
        lineage,
        zone,
        reports: RetainedReport::default(),
        source: None,
    }
}

/// Records a holder's report for the fallback of `keyspace`.
pub(super) fn record_report(catalog: &mut Catalog, keyspace: KeyspaceId, report: RetainedReport) {
    let fallback = catalog.copies.fallbacks.get_mut(&keyspace);
    let Some(fallback) = fallback.filter(|fallback| fallback.source.is_none()) else {
        return;
    };
    let reports = &mut fallback.reports;
    if reports.states.is_empty() {
        reports.at_ms = report.at_ms;
    }
    reports.states.extend(report.states);
    reports.down = report.down;
}

/// Advances every fallback, and drops those that have ended. Returns the keyspaces whose promotion
/// must be abandoned, because the promoted zone has no complete copy.
pub(super) fn reconcile(catalog: &mut Catalog) -> Vec<KeyspaceId> {
    let mut failed = Vec::new();
    for (id, mut fallback) in std::mem::take(&mut catalog.copies.fallbacks) {
        let Some(keyspace) = catalog.keyspaces.get(&id).cloned() else {
            continue;
        };
        let continues = if fallback.zone.is_some() {
            advance_promotion(catalog, &keyspace, &mut fallback, &mut failed)
        } else {
            advance_recovery(catalog, &keyspace, &mut fallback)
        };
        if continues {
            catalog.copies.fallbacks.insert(id, fallback);
        }
    }
    failed
}

/// Returns whether the successor of a promotion still needs its fallback.
fn advance_promotion(
    catalog: &mut Catalog,
    successor: &Keyspace,
    fallback: &mut Fallback,
    failed: &mut Vec<KeyspaceId>,
) -> bool {
    let Some(old) = successor.predecessor.filter(|_| !successor.is_open()) else {
        return false;
    };
    if fallback.source.is_some() {
        return true;
    }

    let outcome = conclude(catalog, fallback);
    let alter = catalog
        .keyspaces
        .get_mut(&old)
        .and_then(|old| old.alter.as_mut());
    let promotion = alter.and_then(|alter| alter.promotion.as_mut());
    // Another node of the zone may have reported a generation of the current mirror after all.
    let Some(promotion) = promotion.filter(|promotion| promotion.point.is_none()) else {
        return false;
    };

    match outcome {
        SearchOutcome::Pending => true,
        SearchOutcome::Found(source) if source.is_complete() => {
            let mut states = source.shards.iter().flatten();
            let (generation, view) = states.next().map_or((0, 0), |(_, state)| state.cut);
            promotion.point = Some(PromotionPoint {
                generation,
                view,
                cut_ms: source.complete_at_ms(),
                stopped_ms: fallback.reports.at_ms,
                ..PromotionPoint::default()
            });
            fallback.reports = RetainedReport::default();
            fallback.source = Some(source);
            true
        }
        SearchOutcome::Found(_) | SearchOutcome::Nothing => {
            failed.push(old);
            false
        }
    }
}

/// Returns whether a recovered keyspace still needs its fallback.
fn advance_recovery(catalog: &mut Catalog, keyspace: &Keyspace, fallback: &mut Fallback) -> bool {
    if fallback
        .source
        .as_ref()
        .is_some_and(|source| !is_still_held(catalog, source))
    {
        fallback.source = None;
    }

    let mut is_possible = true;
    if fallback.source.is_none() {
        match conclude(catalog, fallback) {
            SearchOutcome::Pending => {}
            SearchOutcome::Found(source) => {
                fallback.reports = RetainedReport::default();
                fallback.source = Some(source);
            }
            SearchOutcome::Nothing => is_possible = false,
        }
    }

    let is_waiting = |group: &&GroupRecord| {
        let recovered = catalog.recovery.groups.get(&group.id);
        is_possible && recovered.is_some_and(|recovered| !recovered.is_settled)
    };
    let (waiting, done): (Vec<_>, Vec<_>) = keyspace.groups.iter().partition(is_waiting);
    for group in done {
        catalog.copies.fills.remove(&group.id);
    }
    !waiting.is_empty()
}

/// Returns whether every node of `source` still has the store on which it reported.
fn is_still_held(catalog: &Catalog, source: &FallbackSource) -> bool {
    catalog
        .copies
        .retained
        .get(&source.copy)
        .is_some_and(|copy| {
            let mut shards = copy.shards.iter().zip(&source.shards);
            shards.all(|(shard, chosen)| chosen.is_none_or(|(node, _)| shard.is_held_by(node)))
        })
}

enum SearchOutcome {
    /// A holder that may have a better copy has not reported.
    Pending,
    Found(FallbackSource),
    Nothing,
}

fn conclude(catalog: &Catalog, fallback: &Fallback) -> SearchOutcome {
    let mut states = RetainedStates::new();
    let mut silent = Vec::new();
    for (id, copy) in catalog.copies.candidates(fallback) {
        for (shard, location) in copy.numbered_shards() {
            for node in location.holders.iter().map(|holder| holder.node()) {
                if let Some(reported) = fallback.reports.states.get(&(id, shard, node)) {
                    states.insert((id, shard, node), reported.clone());
                } else {
                    silent.push(node);
                }
            }
        }
    }

    let source = choose_source(catalog.copies.candidates(fallback), &states);
    let is_complete = source.as_ref().is_some_and(FallbackSource::is_complete);
    let can_skip = |node| is_complete && fallback.reports.down.contains(node);
    if !silent.iter().all(can_skip) {
        return SearchOutcome::Pending;
    }
    source.map_or(SearchOutcome::Nothing, SearchOutcome::Found)
}
