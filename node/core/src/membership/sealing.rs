//! What a group's leader does for an alter of its keyspace: seal an old group, see when a new one has everything, and tell
//! the control group.
//!
//! The data itself moves by replication, which takes the groups of a keyspace and those of its successor for ends of one
//! shard. The steps of a group are in `replica::alter_progress`. What each report does to the catalog is in `control::alter`.
//!
//! Invariants:
//! * `Final` is reported of a group that is sealed for good, with a vector that covers the last write it ever makes;
//! * `Ready` is reported of a group whose vector covers the final vectors of all old groups of its shard, and that has adopted their
//!   transaction op ids and leases (`lead::handover`).

use meridian_causal::ZoneId;

use crate::api::request::Request;
use crate::catalog::AlterReport;
use crate::consensus::Group;
use crate::core::Core;
use crate::ids::{GroupId, KeyspaceId};
use crate::membership::Members;
use crate::membership::fenced::retired_report;
use crate::membership::lost::empty_report;
use crate::membership::moving::settled_report;
use crate::node::Node;
use crate::replica::Replica;
use crate::replication::Replicator;
use crate::shard::Shard;

/// A round of sealing that is not done after this long is given up: the old groups refuse writes meanwhile, and whoever is
/// missing may be so for good.
const SEALING_MS_MAX: u64 = 5_000;

impl Core {
    /// Time passed for a group of a keyspace that may be on its way.
    pub(crate) fn tick_alter(&mut self, id: GroupId) {
        let requests = self.in_group(id, |replica, node, desk| {
            let polls = &mut replica.lead.handover_polls;
            polls
                .handover_requests(&replica.group, node)
                .unwrap_or_else(|error| {
                    desk.out.unreadable(&error);
                    Vec::new()
                })
        });
        self.ask_all(requests);
        let mirrors = &self.mirrors;
        let due = self.groups.at(id, |replica| {
            let node = &self.node;
            let report = report(replica, node, |keyspace, zone| {
                mirrors.is_shown_in(keyspace, zone)
            });
            let report = report?;
            let is_due = replica.told.is_due(&report, node.now);
            is_due.then_some((report, replica.told.attempts))
        });
        if let Some((report, attempt)) = due {
            self.tell_alter(id, report, attempt);
        }
    }

    /// Tells the control group something of an alter, or of a mirror that moves, in the name of a group.
    pub(crate) fn tell_alter(&mut self, group: GroupId, report: AlterReport, attempt: usize) {
        let request = Request::AlterReport {
            group,
            report,
            passed: false,
        };
        self.ask_control(attempt, request);
    }
}

impl Members {
    /// Of the control group's leader: the rounds of sealing that have taken too long, to be given up.
    pub(crate) fn overdue_sealing(&mut self, node: &Node) -> Vec<(KeyspaceId, u64)> {
        let rounds = node.catalog.keyspaces.values().filter_map(|keyspace| {
            let round = keyspace.alter.as_ref()?.sealing;
            (round > 0 && !keyspace.is_deposed()).then_some((keyspace.id, round))
        });
        let rounds: Vec<_> = rounds.collect();
        self.sealing_since.retain(|round, _| rounds.contains(round));
        let is_overdue = |round: &(KeyspaceId, u64)| {
            let since = self.sealing_since.entry(*round).or_insert(node.now);
            node.now.mono_ns >= since.after_ms(SEALING_MS_MAX)
        };
        rounds.into_iter().filter(is_overdue).collect()
    }
}

/// What the control group is to know of this group, if anything. `is_shown_in`: whether a mirror zone shows something of a keyspace.
fn report(
    replica: &mut Replica,
    node: &Node,
    is_shown_in: impl Fn(KeyspaceId, ZoneId) -> bool,
) -> Option<AlterReport> {
    let proposer = &mut replica.group.proposer();
    let (replication, polls) = (&replica.replication, &replica.lead.handover_polls);
    let report = if proposer.group().disk_lost {
        is_refilled(proposer.group(), replication, node).then_some(AlterReport::Refilled)
    } else {
        replica
            .alter
            .alter_report(proposer, replication, polls, node, is_shown_in)
    };
    report
        .or_else(|| settled_report(proposer, &node.catalog))
        .or_else(|| empty_report(proposer.group(), &node.catalog))
        .or_else(|| {
            retired_report(proposer.group(), &node.catalog).filter(|_| !proposer.group().disk_lost)
        })
}

/// Of a group whose disk was lost: whether it has its data back.
fn is_refilled(group: &Group, replication: &Replicator, node: &Node) -> bool {
    let is_ready = group.is_current() && !group.is_to_mark_loss();
    group.shard().map(Shard::meta).is_some_and(|meta| {
        is_ready
            && meta.compare.is_none()
            && replication.has_all_of_others(group, &meta.received, &node.catalog)
    })
}
