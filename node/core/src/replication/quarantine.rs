//! Quarantines a single-voter group that was started from an old copy of its store (protocol rule
//! 5).
//!
//! Such a group assigns dots to new writes that other zones already have for different writes, so
//! those zones would skip the new writes as duplicates. The group detects the rollback when another
//! zone reports more of its writes than its log held at startup and than it has sent since.
//!
//! The group then rejects writes and stops replicating. It obtains a new incarnation from the
//! control group, renames the writes that it has made since startup to that incarnation, and
//! resumes. Other zones relay the writes that the old copy was missing.
//!
//! After each start, the group does not send its own writes until every other zone has sent a
//! message, or until a few seconds have passed. Once one zone has accepted a write under a dot that
//! a third zone has for a different write, renaming can no longer repair the conflict.
//!
//! See `docs/internals/async-replication.md`, "Quarantine".

use meridian_causal::{CausalContext, Incarnation, VersionVector};

use super::{InboundMessage, ReplicationContext};
use crate::api::inputs_outputs::OperatorNotice;
use crate::api::peer_message::ReplicationMessage;
use crate::catalog::replication_peers::other_zone_groups;
use crate::consensus::{Group, Proposer};
use crate::log::command::Op;
use crate::shard::Shard;
use crate::store::meta::ShardMeta;

/// Returns whether a message may be processed, and starts the quarantine if the message proves that
/// this store is an old copy.
///
/// That message and all later ones must be dropped, because other zones' writes may have replaced
/// writes that have the same dots as this group's new writes.
pub(super) fn can_receive(
    proposer: &mut Proposer<'_>,
    message: &InboundMessage,
    context: &mut ReplicationContext<'_>,
) -> bool {
    if !proposer.group().is_only_voter() {
        return true;
    }
    let Some((given, meta)) = proposer
        .group()
        .rollback_detector
        .max_sent_counter()
        .zip(proposer.shard().map(Shard::meta))
    else {
        return false;
    };
    if proposer.group().is_quarantined() {
        return false;
    }
    if !proves_rollback(&message.body, meta, given) {
        if let ReplicationMessage::Subscribe { .. } | ReplicationMessage::Effects { .. } =
            &message.body
        {
            proposer
                .rollback_detector_mut()
                .record_zone_report(message.from.zone);
        }
        return true;
    }
    let detail = format!(
        "group {} was started from an outdated copy of its store: the copy shows writes sent up to sequence number {given}, but \
             zone {} has already received later writes from the group",
        proposer.id(),
        message.from.zone
    );
    context.out.notices.push(OperatorNotice::Damaged { detail });
    proposer.rollback_detector_mut().is_rolled_back = true;
    advance_quarantine(proposer, context);
    false
}

/// Returns whether this leader may send replication messages. If the group is quarantined because
/// its store is an old copy, takes the next step towards a new incarnation and returns false.
pub(super) fn can_send(proposer: &mut Proposer<'_>, context: &ReplicationContext<'_>) -> bool {
    if !proposer.group().is_only_voter() {
        return true;
    }
    if proposer.group().rollback_detector.start_counter().is_none() {
        return false;
    }
    proposer.rollback_detector_mut().tick(context.now);
    let in_catalog = catalog_incarnation(proposer.group(), context);
    let Some(meta) = proposer.shard().map(Shard::meta) else {
        return false;
    };
    // This node's catalog may predate the last change of incarnation, so ignore former
    // incarnations.
    let is_replaced = in_catalog.is_some_and(|in_catalog| {
        in_catalog != meta.incarnation && !meta.former_incarnations.contains(&in_catalog)
    });
    if proposer.group().is_quarantined() || is_replaced {
        advance_quarantine(proposer, context);
        return false;
    }
    true
}

/// Returns whether the group may send its own writes to other zones.
pub(super) fn can_send_own_writes(group: &Group, context: &ReplicationContext<'_>) -> bool {
    let zones = other_zone_groups(context.catalog, group.id).map(|other| other.id.zone);
    !group.is_only_voter() || group.rollback_detector.can_send(zones, context.now)
}

/// Takes the next step out of the quarantine of a group whose store is an old copy. The steps are
/// to log the quarantine, to request a new incarnation from the control group, and to adopt that
/// incarnation.
fn advance_quarantine(proposer: &mut Proposer<'_>, context: &ReplicationContext<'_>) {
    let in_catalog = catalog_incarnation(proposer.group(), context);
    let Some((resume, meta)) = proposer
        .group()
        .rollback_detector
        .start_counter()
        .zip(proposer.shard().map(Shard::meta))
    else {
        return;
    };
    let (own, is_logged) = (meta.incarnation, meta.quarantined.is_some());

    let adoptable = in_catalog.filter(|in_catalog| meta.can_become(*in_catalog));
    let is_stale =
        in_catalog.is_none_or(|in_catalog| meta.former_incarnations.contains(&in_catalog));
    if !is_logged {
        proposer.enqueue(Op::Quarantine {
            incarnation: own,
            resume,
        });
    }
    if let Some(new) = adoptable {
        // Clients may retry operations that took effect after the copy was made, so raise the op id
        // floor first.
        if proposer.mark_op_ids_lost(context.stamped) {
            proposer.enqueue(Op::TakeIncarnation { old: own, new });
        }
    } else {
        let replace = in_catalog.filter(|_| !is_stale).unwrap_or(own);
        proposer
            .rollback_detector_mut()
            .request_new_incarnation(replace, context.now);
    }
}

/// Returns the incarnation that the catalog has on record for this group.
fn catalog_incarnation(group: &Group, context: &ReplicationContext<'_>) -> Option<Incarnation> {
    let id = group.id;
    let record = context.catalog.group_of(id.keyspace, id.shard, id.zone)?;
    (record.id == id).then_some(record.incarnation)
}

/// Returns whether a message proves that the store was rolled back: it refers to more of this
/// group's writes than `sent_max`, the most that any other zone can have received from this store.
fn proves_rollback(body: &ReplicationMessage, meta: &ShardMeta, sent_max: u64) -> bool {
    let own = meta.incarnation;
    let made = meta.received.get(own);
    let exceeds = |vector: &VersionVector| vector.get(own) > sent_max;
    match body {
        ReplicationMessage::Subscribe {
            received, known, ..
        } => {
            // The peer's vector for this group may be an echo of this group's own report, which
            // includes all writes that were made, not only those that were sent.
            let known_exceeds = known.iter().any(|(group, vector)| {
                let limit = if *group == own { made } else { sent_max };
                vector.get(own) > limit
            });
            exceeds(received) || known_exceeds
        }
        ReplicationMessage::Effects {
            effects, received, ..
        } => {
            // A client may take a causal context from this zone to another before the write itself
            // is replicated there, so compare contexts with the writes that were made.
            let context_exceeds = |context: &CausalContext| {
                let mut dots = context.dots().iter();
                context.vector().get(own) > made
                    || dots.any(|dot| dot.incarnation == own && dot.counter > made)
            };
            exceeds(received)
                || effects
                    .iter()
                    .any(|effect| context_exceeds(&effect.replaced))
        }
        ReplicationMessage::AntiEntropyOpened { snapshot, .. } => exceeds(snapshot),
        ReplicationMessage::CheckTombstones { stable, .. } => exceeds(stable),
        ReplicationMessage::NeedsAntiEntropy
        | ReplicationMessage::AntiEntropyOpen { .. }
        | ReplicationMessage::AntiEntropyHashes { .. }
        | ReplicationMessage::AntiEntropyRanges { .. }
        | ReplicationMessage::AntiEntropyCompareKeys { .. }
        | ReplicationMessage::AntiEntropyCopyKeys { .. }
        | ReplicationMessage::AntiEntropyFetch { .. }
        | ReplicationMessage::AntiEntropyDifferences { .. }
        | ReplicationMessage::AntiEntropyCopied { .. }
        | ReplicationMessage::AntiEntropyStates { .. }
        | ReplicationMessage::AntiEntropyFetchOpIds { .. }
        | ReplicationMessage::AntiEntropyOpIds { .. }
        | ReplicationMessage::AntiEntropyLost { .. } => false,
    }
}
