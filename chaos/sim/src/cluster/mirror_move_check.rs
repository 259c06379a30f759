//! Checks that after a read-only mirror has moved to other nodes, their disks contain the snapshot
//! that the zone currently serves.
//!
//! Without this guarantee, losing the home zone at that moment would leave no mirror to promote.

use meridian_causal::ZoneId;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::mirror_placement::MirrorPlacement;
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use meridian_core::store::keys::{MirrorPointerKey, MirrorShardKey, ShardPrefix};
use meridian_storage::Read as _;

use super::nodes::Nodes;
use crate::node::{SimNode, node_index};
use crate::violation::{CheckerResult, Violation};

pub(super) struct MirrorMoveCheck<'a> {
    pub(super) nodes: &'a Nodes,
    /// The newest catalog so far.
    pub(super) before: &'a Catalog,
    pub(super) now: u64,
}

impl MirrorMoveCheck<'_> {
    /// Checks that each mirror that `catalog` assigns to new nodes has its current snapshot on
    /// those nodes. `catalog` must be newer than all cluster metadata seen so far.
    pub(crate) fn check_moved_mirrors(&self, catalog: &Catalog) -> CheckerResult {
        for (key, mirror) in &catalog.members.mirrors {
            let before = self.before.members.mirrors.get(key);
            if let Some(before) = before.filter(|before| before.nodes != mirror.nodes) {
                self.check_moved_mirror(*key, before, mirror)?;
            }
        }
        Ok(())
    }

    fn check_moved_mirror(
        &self,
        (keyspace, zone): (KeyspaceId, ZoneId),
        before: &MirrorPlacement,
        after: &MirrorPlacement,
    ) -> CheckerResult {
        let pointer = |node: &NodeId| {
            let (key, found) = self.read_record(*node, &MirrorPointerKey::encode(keyspace))?;
            Some(
                MirrorPointerKey::decode_record(&key, &found)
                    .ok()?
                    .generation,
            )
        };
        let is_up = |node: &&NodeId| {
            self.nodes
                .get(node_index(**node))
                .is_some_and(SimNode::is_up)
        };

        // The zone serves the highest generation that a running node points to. A node that is down may have the only
        // pointer to a later one, which counts only if that node has handed the mirror over.
        let Some(served) = before.nodes.iter().filter(is_up).filter_map(pointer).max() else {
            return Ok(());
        };
        let mut later = before
            .nodes
            .iter()
            .filter_map(pointer)
            .filter(|generation| *generation > served);
        if later.any(|generation| {
            self.check_generation((keyspace, zone), after, generation)
                .is_ok()
        }) {
            return Ok(());
        }
        self.check_generation((keyspace, zone), after, served)
    }

    fn check_generation(
        &self,
        (keyspace, zone): (KeyspaceId, ZoneId),
        after: &MirrorPlacement,
        current: u64,
    ) -> CheckerResult {
        for (shard, node) in (0..).map(ShardId).zip(&after.nodes) {
            let prefix = ShardPrefix { keyspace, shard };
            let record = self.read_record(*node, &MirrorShardKey::encode(prefix));
            let record =
                record.and_then(|(key, found)| MirrorShardKey::decode_record(&key, &found).ok());
            let has_current = record.is_some_and(|record| {
                record
                    .complete
                    .iter()
                    .any(|stored| stored.generation == current)
            });
            if !has_current {
                let message = format!(
                    "the read-only mirror of keyspace {keyspace} in zone {zone} was reassigned to node {node}, but that node lacks \
                     shard {} of the current snapshot (version {current})",
                    shard.0
                );
                return Err(Violation::new("mirrors", self.now, message));
            }
        }
        Ok(())
    }

    fn read_record(&self, node: NodeId, key: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let machine = self.nodes.get(node_index(node))?;
        let record = machine.disk.engine().get(key).ok().flatten()?;
        Some((key.to_vec(), record.to_vec()))
    }
}
