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

use super::{Arrived, ReplicationContext};
use crate::api::message::Replication;
use crate::api::output::Notice;
use crate::catalog::ends::others;
use crate::catalog::level::Level;
use crate::consensus::{Group, Proposer};
use crate::log::command::Op;
use crate::shard::Shard;
use crate::store::meta::ShardMeta;

/// Returns whether a message may be processed, and starts the quarantine if the message proves that
/// this store is an old copy.
///
/// That message and all later ones must be dropped, because other zones' effects may have replaced
/// writes that have the same dots as this group's new writes.
pub(super) fn may_receive(
    proposer: &mut Proposer<'_>,
    arrived: &Arrived,
    context: &mut ReplicationContext<'_>,
) -> bool {
    if !proposer.group().alone() {
        return true;
    }
    let Some((given, meta)) = proposer
        .group()
        .history
        .given()
        .zip(proposer.shard().map(Shard::meta))
    else {
        return false;
    };
    if proposer.group().quarantined() {
        return false;
    }
    if !contradicts(&arrived.body, meta, given) {
        if let Replication::Subscribe { .. } | Replication::Effects { .. } = &arrived.body {
            proposer.history_mut().hear(arrived.from.zone);
        }
        return true;
    }
    let detail = format!(
        "group {} was started from an outdated copy of its store: the copy shows writes sent up to sequence number {given}, but \
             zone {} has already received later writes from the group",
        proposer.id(),
        arrived.from.zone
    );
    context.out.notices.push(Notice::Damaged { detail });
    proposer.history_mut().contradicted = true;
    leave_incarnation(proposer, context);
    false
}

/// Returns whether this leader may send replication messages. In quarantine, takes the next step
/// towards a new incarnation and returns false.
pub(super) fn may_send(proposer: &mut Proposer<'_>, context: &ReplicationContext<'_>) -> bool {
    if !proposer.group().alone() {
        return true;
    }
    if proposer.group().history.base().is_none() {
        return false;
    }
    proposer.history_mut().tick(context.now);
    let named = named_incarnation(proposer.group(), context);
    let Some(meta) = proposer.shard().map(Shard::meta) else {
        return false;
    };
    // This node's catalog may predate the last change of incarnation, so ignore former
    // incarnations.
    let displaced =
        named.is_some_and(|named| named != meta.incarnation && !meta.former.contains(&named));
    if proposer.group().quarantined() || displaced {
        leave_incarnation(proposer, context);
        return false;
    }
    true
}

/// Returns whether the group may send its own writes to other zones.
pub(super) fn may_offer(group: &Group, context: &ReplicationContext<'_>) -> bool {
    let zones = others(context.catalog, group.id).map(|other| other.id.zone);
    !group.alone() || group.history.may_offer(zones, context.now)
}

/// Takes the next step out of quarantine. The steps are to log the quarantine, to request a new
/// incarnation from the control group, and to adopt that incarnation.
fn leave_incarnation(proposer: &mut Proposer<'_>, context: &ReplicationContext<'_>) {
    let named = named_incarnation(proposer.group(), context);
    let Some((resume, meta)) = proposer
        .group()
        .history
        .base()
        .zip(proposer.shard().map(Shard::meta))
    else {
        return;
    };
    let (own, logged) = (meta.incarnation, meta.quarantined.is_some());
    let is_old = meta.level < Level::AGREED_TIME;
    let takes = named.filter(|named| meta.may_become(*named));
    let stale = named.is_none_or(|named| meta.former.contains(&named));
    if !logged {
        proposer.enqueue(Op::Quarantine {
            incarnation: own,
            resume,
        });
    }
    if let Some(new) = takes {
        // Clients may retry operations that took effect after the copy was made, so raise the op id
        // floor first.
        if proposer.forget_before(context.stamped) || is_old {
            proposer.enqueue(Op::TakeIncarnation { old: own, new });
        }
    } else {
        let replace = named.filter(|_| !stale).unwrap_or(own);
        proposer.history_mut().wish(replace, context.now);
    }
}

/// Returns the incarnation that the catalog has on record for this group.
fn named_incarnation(group: &Group, context: &ReplicationContext<'_>) -> Option<Incarnation> {
    let id = group.id;
    let record = context.catalog.group_of(id.keyspace, id.shard, id.zone)?;
    (record.id == id).then_some(record.incarnation)
}

/// Returns whether a message proves that the store was rolled back: it refers to more of this
/// group's writes than `sent_max`, the most that any other zone can have received from this store.
fn contradicts(body: &Replication, meta: &ShardMeta, given: u64) -> bool {
    let own = meta.incarnation;
    let made = meta.received.get(own);
    let exceeds = |vector: &VersionVector| vector.get(own) > given;
    match body {
        Replication::Subscribe {
            received, known, ..
        } => {
            // The peer's vector for this group may be an echo of this group's own report, which
            // includes all writes that were made, not only those that were sent.
            let told = known.iter().any(|(group, vector)| {
                let most = if *group == own { made } else { given };
                vector.get(own) > most
            });
            exceeds(received) || told
        }
        Replication::Effects {
            effects, received, ..
        } => {
            // A client may take a causal context from this zone to another before the write itself
            // is replicated there, so compare contexts with the writes that were made.
            let replaced = |context: &CausalContext| {
                let mut dots = context.dots().iter();
                context.vector().get(own) > made
                    || dots.any(|dot| dot.incarnation == own && dot.counter > made)
            };
            exceeds(received) || effects.iter().any(|effect| replaced(&effect.replaced))
        }
        Replication::CompareOpened { snapshot, .. } => exceeds(snapshot),
        Replication::MustCompare
        | Replication::CompareOpen { .. }
        | Replication::CompareHashes { .. }
        | Replication::CompareRanges { .. }
        | Replication::CompareFetch { .. }
        | Replication::CompareStates { .. }
        | Replication::CompareRecall { .. }
        | Replication::CompareRecalled { .. }
        | Replication::CompareLost { .. } => false,
    }
}
