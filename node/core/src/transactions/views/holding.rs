//! The participant side of a view: a core pins a snapshot of its store, and tracks the transactions
//! that were prepared in that snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::View;

use super::Views;
use super::reading::touches;
use crate::api::inner::InnerResponse;
use crate::api::output::{Observation, Pinned, Stage};
use crate::api::request::{Query, Response};
use crate::api::transaction::{TransactionId, Verdict};
use crate::consensus::gate::Asked;
use crate::desk::pending::What;
use crate::desk::{Desk, Routed};
use crate::error::Error;
use crate::ids::{GroupId, KeyspaceId, NodeId, ShardId};
use crate::limits::{HOLD_ACROSS_MS_MAX, HOLD_MS_MAX, READ_VIEWS_MAX, VIEW_MS_MAX};
use crate::node::Node;
use crate::replica::groups::Groups;
use crate::shard::{PreparedPart, Resolved};
use crate::time::Now;

/// One core's share of a view: a snapshot of the store for the groups that the core led at the time
/// of the pin.
pub(crate) struct HeldView {
    view: Arc<dyn View>,
    until_ns: u64,
    /// The log index and term at which each group was pinned.
    pub(super) groups: BTreeMap<GroupId, (u64, u64)>,
    /// The transactions that were prepared at the time of the pin and have not been resolved since.
    pending: BTreeMap<(GroupId, TransactionId), PreparedPart>,
    /// The transactions that committed before the other shards' pins were known. Each has its
    /// anchor shard, the log index of its decision, and the records that it wrote.
    early: Vec<Early>,
    /// For each shard, the node that pinned it and the log index of the pin. Empty until all pins
    /// are known.
    pub(super) pins: Vec<(NodeId, u64)>,
    over: BTreeMap<Bytes, Option<Bytes>>,
}

type Early = (ShardId, u64, Vec<(Bytes, Option<Bytes>)>);

impl HeldView {
    /// Returns the unresolved transactions of `group` that write a key that `query` reads.
    pub(super) fn blockers(&self, group: GroupId, query: &Query) -> BTreeSet<TransactionId> {
        let ids = (group, TransactionId(0))..=(group, TransactionId(u128::MAX));
        self.pending
            .range(ids)
            .filter(|(_, part)| part.writes.iter().any(|key| touches(query, key)))
            .map(|((_, id), _)| *id)
            .collect()
    }

    /// Returns a group's share of a cut: the pinned log index and, once all its prepared
    /// transactions are resolved, the state to read. Extends the lifetime of the view.
    ///
    /// Returns `None` if the group is not pinned here, or if not all shards are known to be pinned.
    pub(crate) fn of_cut(&mut self, now: Now, group: GroupId) -> Option<(u64, Option<Pinned>)> {
        let (index, _) = *self.groups.get(&group)?;
        if self.pins.is_empty() {
            return None;
        }
        self.until_ns = now.after_ms(VIEW_MS_MAX);
        let ids = (group, TransactionId(0))..=(group, TransactionId(u128::MAX));
        let open = self.pending.range(ids).next().is_some();
        Some((index, (!open).then(|| self.pinned())))
    }

    pub(super) fn take(&mut self, group: GroupId, resolved: &Resolved) {
        let Some(part) = self.pending.remove(&(group, resolved.id)) else {
            return;
        };
        match resolved.verdict {
            Verdict::Aborted => {}
            Verdict::Committed { at, .. } => {
                self.early.push((part.anchor, at, resolved.records.clone()));
                self.settle_early();
            }
        }
    }

    /// Adds to the overlay the records of the committed transactions whose decision is at or before
    /// their anchor's pin. Does nothing until all pins are known.
    fn settle_early(&mut self) {
        if self.pins.is_empty() {
            return;
        }
        for (anchor, at, records) in std::mem::take(&mut self.early) {
            let pinned = self.pins.get(usize::from(anchor.0));
            if pinned.is_some_and(|(_, index)| at <= *index) {
                self.over.extend(records);
            }
        }
    }

    pub(super) fn pinned(&self) -> Pinned {
        Pinned {
            view: Arc::clone(&self.view),
            over: self
                .over
                .iter()
                .map(|(key, record)| (key.clone(), record.clone()))
                .collect(),
        }
    }
}

impl Views {
    /// Handles `ViewPin`. The first request for a view pins all groups of the keyspace that this
    /// core leads, in one step.
    pub(crate) fn pin(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        groups: &mut Groups,
        routed: &Routed,
        id: u64,
    ) {
        let of = routed.group;
        let here = groups.group(of).ok_or(Error::NotLeader { leader: None });
        let gate = here.and_then(|group| group.gate(node, Asked::Newest));
        let taken = gate.and_then(|()| {
            if self.held.contains_key(&id) {
                return Ok(());
            }
            self.take(node, &mut *desk, groups, of.keyspace, id)
        });
        if let Err(error) = taken {
            desk.answer(routed.origin, Err(error));
            return;
        }
        let holds = groups.get(&of).map(|replica| &replica.lead.holds);
        let ahead = holds.map(|holds| holds.ahead_of(id)).unwrap_or_default();
        if ahead.iter().any(|other| *other <= id) {
            self.drop_view(groups, id);
            desk.answer(routed.origin, Err(Error::ViewLost));
        } else if ahead.is_empty() {
            let result = self.pinned_at(node, &*desk, of, id);
            desk.answer(routed.origin, result);
        } else if let Some(ticket) = desk.ticket(routed, What::Pin(of, id))
            && let Some(replica) = groups.get_mut(&of)
        {
            replica.lead.holds.defer(id, ticket);
        }
    }

    /// Returns the response to `ViewPin` for one group: the pinned log index, or an error if the
    /// group is not pinned here.
    pub(crate) fn pinned_at(
        &self,
        node: &Node,
        desk: &Desk,
        group: GroupId,
        view: u64,
    ) -> Result<Response, Error> {
        let held = self.held.get(&view).ok_or(Error::ViewLost)?;
        match held.groups.get(&group) {
            Some((index, _)) => Ok(InnerResponse::ViewPinned { index: *index }.into()),
            None => Err(Error::NotLeader {
                leader: desk.leader_elsewhere(node, group),
            }),
        }
    }

    fn take(
        &mut self,
        node: &Node,
        desk: &mut Desk,
        groups: &mut Groups,
        keyspace: KeyspaceId,
        id: u64,
    ) -> Result<(), Error> {
        let now = node.now;
        if self.held.len() >= READ_VIEWS_MAX {
            let what = "the table of open read-only transactions".to_owned();
            return Err(Error::Overloaded { what });
        }
        let mut held = HeldView {
            view: Arc::from(node.engine.view()?),
            until_ns: now.after_ms(VIEW_MS_MAX),
            groups: BTreeMap::new(),
            pending: BTreeMap::new(),
            early: Vec::new(),
            pins: Vec::new(),
            over: BTreeMap::new(),
        };
        let of_keyspace = groups.values_mut();
        let of_keyspace = of_keyspace.filter(|replica| replica.group.id.keyspace == keyspace);
        for replica in of_keyspace {
            let group = &replica.group;
            let whole = !group.quarantined() && !group.disk_lost;
            if !group.is_current() || !whole {
                continue;
            }
            let (of, term) = (group.id, group.term());
            let Some(shard) = group.shard() else { continue };
            let index = shard.meta().applied;
            held.groups.insert(of, (index, term));
            if node.config.observe {
                let pinned = Observation::Pinned {
                    view: id,
                    group: of,
                    index,
                };
                desk.out.observations.push(pinned);
            }
            if !node.config.planted.read_through_prepared.is_on() {
                let prepared = shard.locks().prepared().iter();
                held.pending
                    .extend(prepared.map(|(id, part)| ((of, *id), part.clone())));
            }
            let hold_ms = if of.spans_zones() {
                HOLD_ACROSS_MS_MAX
            } else {
                HOLD_MS_MAX
            };
            replica.lead.holds.begin(id, now.after_ms(hold_ms));
            replica.group.wake();
        }
        self.held.insert(id, held);
        desk.stage(node, TransactionId(0), Stage::Pinned);
        Ok(())
    }

    /// Handles `ViewConfirm`, which means that all shards are pinned. Releases the group's
    /// responses, and requests a read index to prove that this replica has led the group since the
    /// pin.
    pub(crate) fn confirm(
        &mut self,
        _: &Node,
        desk: &mut Desk,
        groups: &mut Groups,
        routed: &Routed,
        id: u64,
        pins: Vec<(NodeId, u64)>,
    ) {
        let of = routed.group;
        let Some(replica) = groups.all.get_mut(&of) else {
            return;
        };
        replica.lead.holds.end(id);
        if replica.lead.holds.is_due() {
            groups.active.insert(of);
        }
        let term = replica.group.term();
        let named = pins.get(usize::from(of.shard.0)).map(|(_, index)| *index);
        let taken = self.held.get_mut(&id).and_then(|held| {
            held.pins = pins;
            held.settle_early();
            held.groups.get(&of).copied()
        });
        // If the pin was dropped and taken again, its index may differ from the one that the
        // coordinator received.
        let same = |(index, taken)| taken == term && Some(index) == named;
        if !taken.is_some_and(same) || !replica.group.leads() {
            self.held.remove(&id);
            desk.answer(routed.origin, Err(Error::ViewLost));
            return;
        }
        let what = What::Confirm(of, term);
        groups.at(of, |replica| {
            replica.group.proposer().await_index(desk, routed, what);
        });
    }

    /// Drops a view, and ends its hold in every group.
    pub(crate) fn drop_view(&mut self, groups: &mut Groups, id: u64) {
        self.held.remove(&id);
        for (of, replica) in &mut groups.all {
            replica.lead.holds.end(id);
            if replica.lead.holds.is_due() {
                groups.active.insert(*of);
            }
        }
    }

    /// Extends the lifetime of a view for a backup. A backup reads from its view for as long as it
    /// needs, and keeps sending requests to all shards in the meantime.
    pub(crate) fn keep_for_backup(&mut self, now: Now, id: u64) {
        if let Some(held) = self.held.get_mut(&id) {
            held.until_ns = now.after_ms(VIEW_MS_MAX);
        }
    }

    /// Drops the views that have expired, and those with a hold that was not ended in time.
    pub(crate) fn tick(&mut self, now: Now, groups: &mut Groups, awake: &[GroupId]) {
        let mut broken = Vec::new();
        for of in awake {
            let Some(replica) = groups.all.get_mut(of) else {
                continue;
            };
            broken.extend(replica.lead.holds.expire(now));
            if replica.lead.holds.is_due() {
                groups.active.insert(*of);
            }
        }
        for view in broken {
            self.drop_view(groups, view);
        }
        self.held.retain(|_, held| held.until_ns > now.mono_ns);
    }
}
