//! A leader's reports on which replicas and mirrors of a newly opened keyspace are complete. See
//! `catalog::zone_copies`.

use std::collections::BTreeSet;

use meridian_causal::ZoneId;

use crate::catalog::GroupReport;
use crate::catalog::zone_copies::Fill;
use crate::consensus::{Group, Proposer};
use crate::ids::KeyspaceId;
use crate::log::command::Op;
use crate::node_context::NodeContext;

/// Finds the log index from which the replicas of a group are complete.
#[derive(Debug, Default)]
pub(crate) struct CopyProgress {
    /// The term in which this replica, as the leader, saw the keyspace open, and the index of its
    /// next entry at that time.
    first_open_entry: Option<(u64, u64)>,
}

impl CopyProgress {
    /// Returns the report on the group's complete copies, if the catalog lacks any of them.
    /// `is_mirrored_in` returns whether a mirror zone serves a generation of a keyspace.
    pub(crate) fn report(
        &mut self,
        proposer: &mut Proposer<'_>,
        node: &NodeContext,
        is_mirrored_in: impl Fn(KeyspaceId, ZoneId) -> bool,
    ) -> Option<GroupReport> {
        let (id, fill) = (proposer.id(), proposer.group().fill);
        let mut incomplete = node
            .catalog
            .copies
            .incomplete_zones_of(id.keyspace, id.shard)
            .peekable();
        let is_unreported = fill == Some(Fill::Unreported);
        if !is_unreported && incomplete.peek().is_none() {
            return None;
        }
        let keyspace = node.catalog.keyspaces.get(&id.keyspace)?;
        if !(keyspace.is_open() || keyspace.moved) || !proposer.has_applied_in_term() {
            return None;
        }

        let index = match fill {
            Some(Fill::Through(index)) => index,
            Some(Fill::AwaitingFallback) => return None,
            None if !id.spans_zones() => 0,
            Some(Fill::Unreported) | None => self.commit_open_entry(proposer)?,
        };
        let is_complete = |zone: &ZoneId| {
            if id.spans_zones() {
                proposer.group().has_applied_in(*zone, index)
            } else {
                is_mirrored_in(id.keyspace, *zone)
            }
        };
        let zones: BTreeSet<ZoneId> = incomplete.filter(is_complete).collect();
        (is_unreported || !zones.is_empty()).then_some(GroupReport::Copied { index, zones })
    }

    /// Returns whether the replica appears complete, but may lack data that its group received before
    /// the keyspace opened. It must then serve no read without a quorum.
    pub(crate) fn is_fill_unconfirmed(&self, group: &Group, node: &NodeContext) -> bool {
        let is_confirmed = match group.fill {
            // A node with a newer catalog may forward reads before this one knows of the switchover.
            None => {
                let keyspace = node.catalog.keyspaces.get(&group.id.keyspace);
                keyspace.is_some_and(|keyspace| keyspace.is_open() || keyspace.moved)
            }
            Some(Fill::Unreported) => self.first_open_entry.is_some_and(|(term, index)| {
                term == group.term() && group.machine.applied() >= index
            }),
            Some(Fill::Through(_) | Fill::AwaitingFallback) => return false,
        };
        !is_confirmed && group.is_complete() && !(group.is_leader() && group.is_only_voter())
    }

    /// Commits an entry now that the keyspace is open, and returns its index once it is applied.
    ///
    /// The applied index alone would not do. A leader that has been replaced without knowing it may
    /// lack data that its successor has since added, but it cannot commit an entry.
    fn commit_open_entry(&mut self, proposer: &mut Proposer<'_>) -> Option<u64> {
        let group = proposer.group();
        let (term, applied) = (group.term(), group.machine.applied());
        let next = group
            .log()
            .last_entry_index()
            .max(applied)
            .saturating_add(1);
        let level = proposer.shard()?.meta().feature_level;

        self.first_open_entry.take_if(|(other, _)| *other != term);
        let (_, index) = *self.first_open_entry.get_or_insert((term, next));
        if next <= index && proposer.queued_ops() == 0 {
            // The group already has this level, so the entry changes nothing.
            proposer.enqueue(Op::RaiseLevel { level });
        }
        (applied >= index).then_some(index)
    }
}
