//! Compares the tombstones that have a live sibling between zones, to find those that another zone
//! has dropped (`shard::cleanup::stranded_tombstones`).
//!
//! A leader sends its list page by page, and then starts again. Nothing is acknowledged, because the
//! next pass repeats a lost page.

use bytes::Bytes;
use meridian_causal::{Dot, VersionVector};

use super::ReplicationContext;
use super::receiver::EffectReceiver;
use crate::api::peer_message::ReplicationMessage;
use crate::catalog::replication_peers::other_zone_groups;
use crate::catalog::{Catalog, Keyspace};
use crate::consensus::{Group, Proposer};
use crate::limits::TOMBSTONE_CHECK_INTERVAL_MS;
use crate::log::command::Op;
use crate::shard::cleanup::stranded_tombstones::{find_stranded, list_candidates};

/// A leader's position in its list.
#[derive(Default)]
pub(super) struct TombstoneCheck {
    from: Bytes,
    due_ns: u64,
}

impl TombstoneCheck {
    /// Sends the next page to the other zones, if it is due.
    pub(super) fn send_due(
        &mut self,
        group: &Group,
        stable: &VersionVector,
        receiver: &mut EffectReceiver,
        context: &mut ReplicationContext<'_>,
    ) {
        if context.now.mono_ns < self.due_ns {
            return;
        }
        self.due_ns = context.now.after_ms(TOMBSTONE_CHECK_INTERVAL_MS);
        let mut peers = other_zone_groups(context.catalog, group.id).peekable();
        if stable.is_empty() || peers.peek().is_none() || !takes_part(group, context.catalog) {
            return;
        }

        let page = list_candidates(context.engine, group.id.into(), &self.from, stable);
        let page = context.out.ok_or_report(page).unwrap_or_default();
        self.from = page.next;
        if page.tombstones.is_empty() {
            return;
        }

        for peer in peers {
            if let Some(node) = receiver.target_node(group.id, peer.id.into(), context) {
                let body = ReplicationMessage::CheckTombstones {
                    stable: stable.clone(),
                    tombstones: page.tombstones.clone(),
                };
                context.send(group.id, peer.id.into(), node, body);
            }
        }
    }
}

/// Proposes to remove the tombstones in another zone's page that this group has dropped.
pub(super) fn handle_page(
    proposer: &mut Proposer<'_>,
    stable: &VersionVector,
    tombstones: Vec<(Bytes, Dot)>,
    context: &mut ReplicationContext<'_>,
) {
    if !takes_part(proposer.group(), context.catalog) {
        return;
    }

    let stranded = find_stranded(context.engine, proposer.id().into(), tombstones, stable);
    let tombstones = context.out.ok_or_report(stranded).unwrap_or_default();
    if !tombstones.is_empty() {
        proposer.enqueue(Op::RemoveStrandedTombstones { tombstones });
    }
}

/// A group that is still being filled may lack tombstones that no zone has dropped.
fn takes_part(group: &Group, catalog: &Catalog) -> bool {
    let keyspace = catalog.keyspaces.get(&group.id.keyspace);
    group.shard().is_some()
        && keyspace.is_some_and(Keyspace::is_open)
        && !group.disk_lost
        && !group.log().is_installing()
}
