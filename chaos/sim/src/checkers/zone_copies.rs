//! Checks that no planned operation reduces the number of zones from which a write can be recovered.
//!
//! When an alter, a split or a failover replaces a keyspace, the checker reads which writes each zone
//! has on its disks. From then on, at every step:
//!
//! * a zone of the new keyspace still has those writes, in its new copy or in an old one that the
//!   catalog lets a recovery use;
//! * a zone that has left the keyspace has them until every zone of the new keyspace has had them.
//!
//! The copies are read from the disks, so no core is asked whether they are complete. Crashes, lost
//! disks and promotions are not planned, and may lose writes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use meridian_causal::{Incarnation, VersionVector, ZoneId};
use meridian_core::catalog::{Catalog, Keyspace, Mode};
use meridian_core::config::BugSwitch;
use meridian_core::ids::{GroupId, KeyspaceId, ShardId};
use meridian_core::scrub::comparison::{PageComparison, read_page};
use meridian_core::store::keys::raft_log::RaftStateKey;
use meridian_core::store::keys::{
    MirrorPointerKey, MirrorShardKey, ShardMetaKey, ShardPrefix, StagedSnapshotKey,
};
use meridian_storage::Read;

use crate::violation::{CheckerResult, Violation};

/// The disk of one node.
pub struct NodeDisk<'a> {
    /// The node's zone.
    pub zone: ZoneId,
    /// A number that changes whenever the node starts, or `None` while it is down.
    pub boot: Option<u64>,
    /// The node's store.
    pub store: &'a dyn Read,
}

/// A keyspace with its number of shards.
type Layout = (KeyspaceId, u16);

/// The writes that one zone had when a keyspace was replaced, and must not lose.
#[derive(Debug)]
struct Obligation {
    lineage: KeyspaceId,
    old: Layout,
    zone: ZoneId,
    /// The writes, by shard of the old keyspace.
    writes: Vec<VersionVector>,
    /// The starts of the zone's nodes when `writes` was read.
    boots: Vec<Option<u64>>,
    /// The zones whose new copy has been seen with the writes.
    copied_to: BTreeSet<ZoneId>,
}

/// Checks that the zones keep their copies through alters, splits and failovers.
#[derive(Debug, Default)]
pub struct ZoneCopyChecker {
    catalog: Arc<Catalog>,
    shard_counts: BTreeMap<KeyspaceId, u16>,
    obligations: Vec<Obligation>,
}

impl ZoneCopyChecker {
    /// Returns whether any zone still depends on an old copy, so that steps must be checked.
    pub const fn is_active(&self) -> bool {
        !self.obligations.is_empty()
    }

    /// Records a node's catalog. Must be called before that node has erased any data because of it.
    pub fn observe_catalog(
        &mut self,
        now: u64,
        catalog: &Arc<Catalog>,
        disks: &[NodeDisk<'_>],
    ) -> CheckerResult {
        if catalog.revision <= self.catalog.revision {
            return Ok(());
        }
        let before = std::mem::replace(&mut self.catalog, Arc::clone(catalog));
        let counts = catalog
            .keyspaces
            .values()
            .map(|keyspace| (keyspace.id, keyspace.shards));
        self.shard_counts.extend(counts);

        for old in before.open_keyspaces() {
            let Some(new) = serving(catalog, old.lineage).filter(|new| new.id != old.id) else {
                continue;
            };
            if new.divergence != old.divergence {
                self.obligations
                    .retain(|other| other.lineage != old.lineage);
                continue;
            }
            let layout = (old.id, old.shards);
            self.obligations
                .extend(old.policy.zones.iter().map(|zone| Obligation {
                    lineage: old.lineage,
                    old: layout,
                    zone: *zone,
                    writes: stored_writes(disks, *zone, layout),
                    boots: boots(disks, *zone),
                    copied_to: BTreeSet::new(),
                }));
        }
        self.check(now, disks)
    }

    /// Checks the disks after a step.
    pub fn check(&mut self, now: u64, disks: &[NodeDisk<'_>]) -> CheckerResult {
        for mut obligation in std::mem::take(&mut self.obligations) {
            let Some(new) = serving(&self.catalog, obligation.lineage) else {
                continue;
            };
            if obligation.is_fulfilled(new, disks) {
                continue;
            }
            let writers: Vec<_> = new.groups.iter().map(|group| group.incarnation).collect();
            if obligation.adjust_to_restarts(disks, &writers)
                && !self.is_recoverable(&obligation, disks)
            {
                let message = format!(
                    "a planned change left zone {} without writes that it had in keyspace {}: keyspace {} is complete only in {:?}",
                    obligation.zone.0, obligation.old.0.0, new.id.0, obligation.copied_to
                );
                let stored = |layout| stored_writes(disks, obligation.zone, layout);
                return Err(Violation::new("copies", now, message).with_details(vec![
                    format!("it had: {:?}", obligation.writes),
                    format!("its old copy has: {:?}", stored(obligation.old)),
                    format!("its new copy has: {:?}", stored((new.id, new.shards))),
                    format!("{:?}", self.catalog.copies),
                ]));
            }
            self.obligations.push(obligation);
        }
        Ok(())
    }

    /// Returns whether the zone has the writes in an old copy that a recovery may use.
    fn is_recoverable(&self, obligation: &Obligation, disks: &[NodeDisk<'_>]) -> bool {
        let (catalog, zone) = (&self.catalog, obligation.zone);
        let retained = catalog.copies.retained_of(obligation.lineage);
        let retained = retained.filter(|(id, _)| id.1 == zone).map(|(id, _)| id.0);
        let running = catalog
            .keyspaces
            .values()
            .filter(|keyspace| keyspace.lineage == obligation.lineage && keyspace.is_deposed());

        let mut usable = retained.chain(running.map(|keyspace| keyspace.id));
        usable.any(|id| {
            let layout = self.shard_counts.get(&id).map(|shards| (id, *shards));
            layout.is_some_and(|layout| obligation.is_within(&stored_writes(disks, zone, layout)))
        })
    }
}

impl Obligation {
    /// Returns whether the new copies have taken over the writes.
    fn is_fulfilled(&mut self, new: &Keyspace, disks: &[NodeDisk<'_>]) -> bool {
        let policy = &new.policy;
        let has_left = !policy.zones.contains(&self.zone);
        // A zone that accepts writes by itself has all of them when the keyspace opens. If it has just
        // lost its disk, that was not planned.
        let is_writable = |zone: &ZoneId| {
            policy.mode == Mode::Async
                || (policy.mode == Mode::Snapshot && policy.home == Some(*zone))
        };
        let heirs = policy
            .zones
            .iter()
            .copied()
            .filter(|zone| has_left || *zone == self.zone);
        let heirs: Vec<ZoneId> = heirs.filter(|zone| !is_writable(zone)).collect();

        for zone in &heirs {
            if !self.copied_to.contains(zone)
                && self.is_within(&stored_writes(disks, *zone, (new.id, new.shards)))
            {
                self.copied_to.insert(*zone);
            }
        }
        heirs.iter().all(|zone| self.copied_to.contains(zone))
    }

    /// Returns whether a copy with the given writes in each shard has all of the obligation's.
    fn is_within(&self, copy: &[VersionVector]) -> bool {
        let is_empty = self.writes.iter().all(VersionVector::is_empty);
        let mut shards = copy.iter().zip(self.writes.iter().cycle());
        is_empty
            || (copy.len() >= self.writes.len() && shards.all(|(has, needs)| has.includes(needs)))
    }

    /// Reads the writes again after a node of the zone has restarted, because it may have lost its
    /// disk or its last unsynced batches. Returns `false` while a node is down.
    ///
    /// The old replicas keep receiving the writes of the `new_writers` until the alter ends. Those were
    /// acknowledged under the new policy, so the zone need not keep them.
    fn adjust_to_restarts(&mut self, disks: &[NodeDisk<'_>], new_writers: &[Incarnation]) -> bool {
        let current = boots(disks, self.zone);
        if current.contains(&None) {
            return false;
        }
        if current != self.boots {
            self.boots = current;
            self.writes = stored_writes(disks, self.zone, self.old);
            for writes in &mut self.writes {
                for writer in new_writers {
                    writes.remove(*writer);
                }
            }
        }
        true
    }
}

fn serving(catalog: &Catalog, lineage: KeyspaceId) -> Option<&Keyspace> {
    catalog
        .open_keyspaces()
        .find(|keyspace| keyspace.lineage == lineage)
}

fn boots(disks: &[NodeDisk<'_>], zone: ZoneId) -> Vec<Option<u64>> {
    let in_zone = disks.iter().filter(|disk| disk.zone == zone);
    in_zone.map(|disk| disk.boot).collect()
}

/// Returns the writes that a zone has in each shard of a keyspace: in a replica, or in the generation
/// that its mirror serves.
fn stored_writes(
    disks: &[NodeDisk<'_>],
    zone: ZoneId,
    (keyspace, shards): Layout,
) -> Vec<VersionVector> {
    let stores = || {
        disks
            .iter()
            .filter(|disk| disk.zone == zone)
            .map(|disk| disk.store)
    };
    let served = stores()
        .filter_map(|store| served_generation(store, keyspace))
        .max();

    let of_shard = |shard| {
        let prefix = ShardPrefix { keyspace, shard };
        let mut writes = VersionVector::new();
        for store in stores() {
            let stored = match served {
                Some(generation) => mirrored_writes(store, prefix, generation),
                None => replica_writes(store, prefix),
            };
            writes.join(&stored.unwrap_or_default());
        }
        writes
    };
    (0..shards).map(ShardId).map(of_shard).collect()
}

/// Returns the writes in the replica of a shard, unless it has only a part of a Raft snapshot. The version
/// vector arrives with one of the pages, but no recovery can use the replica before the last one is on disk.
fn replica_writes(store: &dyn Read, prefix: ShardPrefix) -> Option<VersionVector> {
    let installed = || Some(ShardMetaKey::load_latest(store, prefix).ok()??.received);
    let Some(group) = newest_group(store, prefix) else {
        return installed();
    };

    if let Some(pages) = sealed_pages(store, group) {
        let key = ShardMetaKey::encode(group);
        let mut records = pages.iter().flatten();
        return match records.find(|(staged, _)| *staged == key) {
            Some((_, record)) => Some(ShardMetaKey::decode_record(&key, record).ok()?.received),
            None => installed(),
        };
    }

    // The page starts after the simulator's keys, so that a damaged value does not count.
    let page = PageComparison::new(group, vec![u8::MAX; 8], 1, BugSwitch::default());
    let is_incomplete = matches!(read_page(store, page.next_reading().1), Ok(None));
    installed().filter(|_| !is_incomplete)
}

fn newest_group(store: &dyn Read, prefix: ShardPrefix) -> Option<GroupId> {
    let ((from, to), mut newest) = (RaftStateKey::all(), None);
    let scanned = store.scan(&from, &to, &mut |key, _| {
        let group = RaftStateKey::group(key).ok();
        newest = group
            .filter(|group| ShardPrefix::from(*group) == prefix)
            .or(newest);
        ControlFlow::Continue(())
    });
    scanned.ok().and(newest)
}

/// Returns the pages of a Raft snapshot that are left to install, if all of them have been stored.
fn sealed_pages(store: &dyn Read, group: GroupId) -> Option<Vec<Vec<(Bytes, Bytes)>>> {
    store.get(&StagedSnapshotKey::seal(group)).ok()??;

    let ((from, to), mut pages) = (StagedSnapshotKey::all(group), Vec::new());
    let scanned = store.scan(&from, &to, &mut |key, page| {
        pages.push(StagedSnapshotKey::decode_record(key, page).ok());
        ControlFlow::Continue(())
    });
    scanned.ok().and(pages.into_iter().collect())
}

fn served_generation(store: &dyn Read, keyspace: KeyspaceId) -> Option<u64> {
    let key = MirrorPointerKey::encode(keyspace);
    let pointer = MirrorPointerKey::decode_record(&key, &store.get(&key).ok()??);
    Some(pointer.ok()?.generation)
}

fn mirrored_writes(
    store: &dyn Read,
    prefix: ShardPrefix,
    generation: u64,
) -> Option<VersionVector> {
    let key = MirrorShardKey::encode(prefix);
    let record = MirrorShardKey::decode_record(&key, &store.get(&key).ok()??).ok()?;
    let mut complete = record.complete.into_iter();
    Some(
        complete
            .find(|stored| stored.generation == generation)?
            .received,
    )
}

#[cfg(test)]
mod tests {
    use meridian_core::store::meta::ShardMeta;
    use meridian_storage::{Batch, Durability, Engine as _, MemoryEngine};

    use super::*;

    #[test]
    fn staged_snapshot_counts_as_a_copy_only_once_it_is_sealed() {
        let writer = Incarnation::new(ZoneId(1), 7);
        let mut meta = ShardMeta::new(writer);
        meta.received.advance(writer, 300);
        let group = GroupId {
            keyspace: KeyspaceId::DEFAULT,
            ..GroupId::CONTROL
        };

        let (store, mut batch) = (MemoryEngine::new(), Batch::new());
        let page = [(
            ShardMetaKey::encode(group).into(),
            ShardMetaKey::encode_record(&meta),
        )];
        batch.put(RaftStateKey::encode(group), Bytes::new());
        batch.put(
            StagedSnapshotKey::encode(group, 3),
            StagedSnapshotKey::encode_record(&page),
        );
        store.write(&batch, Durability::Synced).unwrap();
        assert_eq!(replica_writes(&store, group.into()), None);

        batch.put(
            StagedSnapshotKey::seal(group),
            StagedSnapshotKey::encode_record(&[]),
        );
        store.write(&batch, Durability::Synced).unwrap();
        assert_eq!(replica_writes(&store, group.into()), Some(meta.received));
    }

    #[test]
    fn restart_keeps_the_old_writes_due_and_adds_none_of_the_new_keyspace() {
        let (zone, keyspace) = (ZoneId(1), KeyspaceId::DEFAULT);
        let (old, new) = (Incarnation::new(zone, 7), Incarnation::new(ZoneId(2), 8));
        let mut meta = ShardMeta::new(old);
        meta.received.advance(old, 300);
        let old_writes = meta.received.clone();
        meta.received.advance(new, 8);

        let (store, mut batch) = (MemoryEngine::new(), Batch::new());
        let group = GroupId {
            keyspace,
            ..GroupId::CONTROL
        };
        batch.put(
            ShardMetaKey::encode(group),
            ShardMetaKey::encode_record(&meta),
        );
        store.write(&batch, Durability::Synced).unwrap();

        let mut obligation = Obligation {
            lineage: keyspace,
            old: (keyspace, 1),
            zone,
            writes: Vec::new(),
            boots: vec![Some(1)],
            copied_to: BTreeSet::new(),
        };
        let restarted = NodeDisk {
            zone,
            boot: Some(2),
            store: &store,
        };
        assert!(obligation.adjust_to_restarts(&[restarted], &[new]));

        assert!(obligation.is_within(&[old_writes]));
        assert!(!obligation.is_within(&[VersionVector::new()]));
    }
}
