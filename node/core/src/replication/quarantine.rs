//! Quarantine: a group with one voter that finds itself on an old copy of its store (protocol rule 5).
//!
//! Such a group numbers new writes with dots that other zones know for other writes; they would skip them as repeated.
//! It is found out by what the other zones say they have of its writes: more than its log held at the start and than
//! it has offered since. Then it takes no writes and no part in replication, gets another incarnation from the control
//! group, renames its writes since the start to that one, and goes on; the writes it had forgotten come by relay.
//!
//! Its own writes are held back after each start until every other zone has sent something, or for a few seconds: once another
//! zone has taken one under a dot that a third knows for another write, no renaming helps.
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

/// Whether a message may be taken up. One that shows this store to be an old copy may not, nor any after it: the
/// effects of others may have replaced writes that bear the dots of ours.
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

/// Whether this leader may send anything. In quarantine it works at its way out instead.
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
    // The catalog at hand may be older than the last change.
    let displaced =
        named.is_some_and(|named| named != meta.incarnation && !meta.former.contains(&named));
    if proposer.group().quarantined() || displaced {
        leave_incarnation(proposer, context);
        return false;
    }
    true
}

/// Whether own writes may go out.
pub(super) fn may_offer(group: &Group, context: &ReplicationContext<'_>) -> bool {
    let zones = others(context.catalog, group.id).map(|other| other.id.zone);
    !group.alone() || group.history.may_offer(zones, context.now)
}

/// The next step out of quarantine: log it, have the control group name another incarnation, take that.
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
        // What was done after the copy was made may come again.
        if proposer.forget_before(context.stamped) || is_old {
            proposer.enqueue(Op::TakeIncarnation { old: own, new });
        }
    } else {
        let replace = named.filter(|_| !stale).unwrap_or(own);
        proposer.history_mut().wish(replace, context.now);
    }
}

/// The incarnation that the catalog names for this group.
fn named_incarnation(group: &Group, context: &ReplicationContext<'_>) -> Option<Incarnation> {
    let id = group.id;
    let record = context.catalog.group_of(id.keyspace, id.shard, id.zone)?;
    (record.id == id).then_some(record.incarnation)
}

/// Whether a message shows that this group once made more writes than it can have given away since the start.
fn contradicts(body: &Replication, meta: &ShardMeta, given: u64) -> bool {
    let own = meta.incarnation;
    let made = meta.received.get(own);
    let exceeds = |vector: &VersionVector| vector.get(own) > given;
    match body {
        Replication::Subscribe {
            received, known, ..
        } => {
            // What is told of ourselves may be what we said, and we say what we made, not what we offered.
            let told = known.iter().any(|(group, vector)| {
                let most = if *group == own { made } else { given };
                vector.get(own) > most
            });
            exceeds(received) || told
        }
        Replication::Effects {
            effects, received, ..
        } => {
            // A client may carry a context from here to another zone before the write itself gets there.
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
