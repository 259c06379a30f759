//! A fault that wipes the only disk of a zone, after other zones have received its data.
//!
//! Before the wipe, the zone's responses to clients are dropped briefly, and then their requests
//! are dropped. Clients therefore retry writes on the new disk that they had already sent to the
//! old one.
//!
//! The fault inspects the disks to verify that other zones have the data. Without this, the zone's
//! most recent acknowledged writes would be lost with the disk, which is permitted. A cluster that
//! still has nodes of the previous release would apply the retried operations twice, so it is
//! exempt from the fault.

use meridian_core::catalog::level::Level;
use meridian_core::ids::{KeyspaceId, ShardId};
use meridian_core::store::keys::{Place, ShardMetaKey};
use meridian_core::store::meta::ShardMeta;

use super::World;
use super::faults::Undo;
use super::queued::Event;
use crate::sim::nemesis::FaultKind;
use crate::sim::node::SimNode;
use crate::sim::rng::MS;

/// How long responses to clients are dropped, in the first step of the fault.
const MUTE_NS: u64 = 300 * MS;

/// Maximum time for which client requests to the zone are dropped. The next constant is the
/// interval between two checks of the disks.
const SHUT_NS: u64 = 2_500 * MS;
const LOOK_NS: u64 = 100 * MS;

impl World {
    /// Schedules the fault, if the scenario has it.
    pub(super) fn plan_loss_of_only_disk(&mut self) {
        if let Some((node, at)) = self.scenario.loses_only_disk {
            let undo = Undo::LoseOnlyDisk { node, until: None };
            self.queue.at(at, Event::Undo(undo));
        }
    }

    /// Advances the fault: wipes the disk if other zones have all of its data, or else schedules
    /// another check until `deadline`.
    pub(super) fn lose_only_disk(&mut self, node: usize, until: Option<u64>) {
        let now = self.queue.now();
        if self.healing || until.is_some_and(|until| now >= until) {
            return;
        }
        let is_up = self.nodes.get(node).is_some_and(SimNode::is_up);
        let (after, until) = match until {
            None => {
                self.mute(node, now + MUTE_NS);
                (MUTE_NS, now + MUTE_NS + SHUT_NS)
            }
            Some(_) if self.is_shut(node) && is_up && self.others_have_all_of(node) => {
                *self.stats.faults.entry(FaultKind::WipeZone).or_default() += 1;
                self.unplug(node);
                return;
            }
            Some(until) => {
                self.shut(node, now + 2 * LOOK_NS);
                (LOOK_NS, until)
            }
        };
        let until = Some(until);
        let undo = Undo::LoseOnlyDisk { node, until };
        self.queue.after(after, Event::Undo(undo));
    }

    fn others_have_all_of(&self, node: usize) -> bool {
        let mut shards = (0..self.scenario.shards).map(ShardId);
        shards.all(|shard| {
            let own = self.meta_of(node, shard);
            let mut others = (0..self.nodes.len()).filter(|other| *other != node);
            own.is_some_and(|own| {
                if own.level < Level::AGREED_TIME {
                    return false;
                }
                let made = own.received.get(own.incarnation);
                others.any(|other| {
                    let other = self.meta_of(other, shard);
                    other.is_some_and(|other| other.received.get(own.incarnation) >= made)
                })
            })
        })
    }

    fn meta_of(&self, node: usize, shard: ShardId) -> Option<ShardMeta> {
        let place = Place {
            keyspace: KeyspaceId::DEFAULT,
            shard,
        };
        let engine = self.nodes.get(node)?.disk.engine();
        ShardMetaKey::newest(&**engine, place).ok().flatten()
    }
}
