//! Checks that after a mirror has moved to other nodes, their disks contain the generation that the
//! zone currently serves.
//!
//! Without this guarantee, losing the home zone at that moment would leave no mirror to promote.

use meridian_causal::ZoneId;
use meridian_core::catalog::Catalog;
use meridian_core::catalog::mirrors::Mirror;
use meridian_core::ids::{KeyspaceId, NodeId, ShardId};
use meridian_core::store::keys::{MirrorPartKey, MirrorPointerKey, Place};
use meridian_storage::Read as _;

use super::World;
use crate::sim::node::node_index;
use crate::sim::violation::{Checked, Violation};

impl World {
    /// Checks each mirror that `catalog` assigns to other nodes than before. `catalog` must be
    /// newer than all catalogs seen so far.
    pub(super) fn check_moved_mirrors(&self, catalog: &Catalog) -> Checked {
        for (place, mirror) in &catalog.members.mirrors {
            let before = self.newest.members.mirrors.get(place);
            if let Some(before) = before.filter(|before| before.nodes != mirror.nodes) {
                self.check_moved_mirror(*place, before, mirror)?;
            }
        }
        Ok(())
    }

    fn check_moved_mirror(
        &self,
        (keyspace, zone): (KeyspaceId, ZoneId),
        before: &Mirror,
        now: &Mirror,
    ) -> Checked {
        let holder = before.nodes.first().copied().unwrap_or_default();
        let pointer = self.stored(holder, &MirrorPointerKey::encode(keyspace));
        let pointer = pointer.and_then(|(key, found)| {
            let pointer = MirrorPointerKey::decode_record(&key, &found);
            Some(pointer.ok()?.generation)
        });
        let Some(shown) = pointer else {
            return Ok(());
        };
        for (shard, node) in (0..).map(ShardId).zip(&now.nodes) {
            let place = Place { keyspace, shard };
            let part = self.stored(*node, &MirrorPartKey::encode(place));
            let part =
                part.and_then(|(key, found)| MirrorPartKey::decode_record(&key, &found).ok());
            let has = part.is_some_and(|part| part.have.iter().any(|one| one.generation == shown));
            if !has {
                let message = format!(
                    "the read-only mirror of keyspace {keyspace} in zone {zone} was reassigned to node {node}, but that node lacks \
                     shard {} of the current snapshot (version {shown})",
                    shard.0
                );
                return Err(Violation::new("mirrors", self.queue.now(), message));
            }
        }
        Ok(())
    }

    fn stored(&self, node: NodeId, key: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
        let machine = self.nodes.get(node_index(node))?;
        let record = machine.disk.engine().get(key).ok().flatten()?;
        Some((key.to_vec(), record.to_vec()))
    }
}
