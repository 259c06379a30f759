//! The members' disks, as the checker of the zones' copies reads them.

use meridian_core::ids::KeyspaceId;
use meridian_core::store::keys::MirrorPointerKey;
use meridian_storage::Read as _;

use super::nodes::Nodes;
use crate::checkers::NodeDisk;
use crate::node::SimNode;

pub(super) fn node_disks(nodes: &Nodes) -> Vec<NodeDisk<'_>> {
    let members = nodes.members().filter_map(|node| nodes.get(node));
    let disks = members.map(|machine| NodeDisk {
        zone: machine.zone,
        boot: is_running(machine).then_some(machine.boot),
        store: &**machine.disk.engine(),
    });
    disks.collect()
}

/// Returns whether a node is up and its store is readable. After a failed write, the store fails every
/// read until the node has restarted, which must not be taken for an erased copy.
fn is_running(machine: &SimNode) -> bool {
    let any_key = MirrorPointerKey::encode(KeyspaceId::DEFAULT);
    machine.is_up() && machine.disk.engine().get(&any_key).is_ok()
}
