//! Tests of incremental backups. Applying a shard's reported changes to the previous backup must
//! produce the shard's current contents.

use proptest::prelude::*;

use super::*;
use crate::api::backup::{BackupPage, BackupQuery, BackupSelection, LogPosition};
use crate::api::lease::{AcquireLeaseOp, LeaseOutcome};
use crate::api::request::{Query, ReadResult};
use crate::catalog::Sharding;
use crate::catalog::feature_level::FeatureLevel;
use crate::limits::DELETION_LOG_BYTES_MAX;
use crate::log::command::BackupEvent;

/// A backup of the shard: the log position at which it was taken, and the contents of each key.
#[derive(Default)]
struct Backup {
    position: Option<LogPosition>,
    keys: BTreeMap<Bytes, Vec<Content>>,
    /// The number of keys that the shard reported for the latest backup. `is_full` indicates
    /// whether that backup was full or incremental.
    reported_keys: usize,
    is_full: bool,
}

impl TestZone {
    fn at_newest_level() -> Self {
        let mut zone = Self::new(1);
        let level = FeatureLevel::NEWEST;
        zone.apply(vec![Op::RaiseLevel { level }]);
        zone
    }

    fn start_backup(&mut self) {
        self.apply(vec![Op::Backup(BackupEvent::Started)]);
    }

    fn backup_pages(
        &self,
        since: Option<LogPosition>,
        selection: BackupSelection,
    ) -> Vec<BackupPage> {
        let mut pages = Vec::new();
        let mut from = Bytes::new();
        loop {
            let query = Query::BackupDelta(BackupQuery {
                shard: SHARD_PREFIX.shard,
                since,
                from,
                selection,
            });
            let ReadResult::BackupDelta(page) = crate::reads::serve(
                &self.engine,
                SHARD_PREFIX.keyspace,
                Sharding::by_key(1),
                &query,
            )
            .unwrap() else {
                panic!("another answer")
            };
            let next = page.next.clone();
            pages.push(*page);
            match next {
                Some(next) => from = next,
                None => return pages,
            }
        }
    }

    fn back_up(&mut self, backup: &mut Backup) {
        self.start_backup();
        let removed = self.backup_pages(backup.position, BackupSelection::RemovedKeys);
        let changed = self.backup_pages(backup.position, BackupSelection::Entries);
        let (position, is_full) = (changed[0].position, changed[0].full);
        if is_full {
            backup.keys.clear();
        }
        backup.reported_keys = 0;
        for entry in removed
            .into_iter()
            .chain(changed)
            .flat_map(|page| page.keys)
        {
            backup.reported_keys += 1;
            let versions = entry.set.versions().into_iter();
            let contents: Vec<_> = versions.map(|version| version.content()).collect();
            if entry.set.has_live() {
                backup.keys.insert(entry.key, contents);
            } else {
                backup.keys.remove(&entry.key);
            }
        }
        (backup.position, backup.is_full) = (Some(position), is_full);
        self.apply(vec![Op::Backup(BackupEvent::Completed {
            through: position.index,
            cut_ms: self.clock_ms,
        })]);
    }

    /// Asserts that `backup` equals the shard's current contents.
    fn assert_matches_backup(&self, backup: &Backup) {
        let mut current = BTreeMap::new();
        let all = self.backup_pages(None, BackupSelection::Entries);
        for entry in all.into_iter().flat_map(|page| page.keys) {
            let versions = entry.set.versions().into_iter();
            let contents: Vec<_> = versions.map(|version| version.content()).collect();
            current.insert(entry.key, contents);
        }
        assert_eq!(current, backup.keys);
    }
}

#[test]
fn incremental_backup_contains_changed_and_removed_keys() {
    let mut zone = TestZone::at_newest_level();
    for key in ["a", "b", "c", "d"] {
        zone.put(key, "1");
    }
    let mut backup = Backup::default();
    zone.back_up(&mut backup);
    assert!(backup.is_full);
    zone.put("b", "2");
    zone.delete("c");
    assert_eq!(zone.run_gc(&[1]), 1);
    zone.back_up(&mut backup);
    assert_eq!((backup.is_full, backup.reported_keys), (false, 2));
    zone.assert_matches_backup(&backup);
    zone.back_up(&mut backup);
    assert_eq!((backup.is_full, backup.reported_keys), (false, 0));
}

#[test]
fn key_removed_before_backups_started_forces_a_full_backup() {
    let mut zone = TestZone::at_newest_level();
    zone.put("a", "1");
    let position = zone.backup_pages(None, BackupSelection::Entries)[0].position;
    zone.delete("a");
    assert_eq!(zone.run_gc(&[1]), 1);
    assert!(zone.backup_pages(Some(position), BackupSelection::Entries)[0].full);
    assert!(
        zone.backup_pages(Some(position), BackupSelection::RemovedKeys)[0]
            .keys
            .is_empty()
    );
}

#[test]
fn every_backup_is_full_below_the_required_feature_level() {
    let mut zone = TestZone::new(1);
    let mut backup = Backup::default();
    for _ in 0..2 {
        zone.put("a", "1");
        zone.back_up(&mut backup);
        assert!(backup.is_full);
    }
    assert_eq!(
        zone.meta().deletion_log,
        crate::store::meta::DeletionLogState::default()
    );
}

#[test]
fn position_in_another_log_or_in_the_future_forces_a_full_backup() {
    let mut zone = TestZone::at_newest_level();
    zone.put("a", "1");
    let position = zone.backup_pages(None, BackupSelection::Entries)[0].position;
    assert!(!zone.backup_pages(Some(position), BackupSelection::Entries)[0].full);
    let (log, index) = (incarnation(2), position.index + 1);
    for invalid in [
        LogPosition { log, ..position },
        LogPosition { index, ..position },
    ] {
        assert!(zone.backup_pages(Some(invalid), BackupSelection::Entries)[0].full);
    }
}

#[test]
fn deletion_log_overflow_forces_exactly_one_full_backup() {
    let mut zone = TestZone::at_newest_level();
    let mut backup = Backup::default();
    let long_prefix = "k".repeat(4_000);
    let count = usize::try_from(DELETION_LOG_BYTES_MAX).unwrap() / long_prefix.len() + 1;
    zone.back_up(&mut backup);
    for number in 0..count {
        let key = format!("{long_prefix}{number}");
        zone.put(&key, "1");
        zone.delete(&key);
    }
    while zone.run_gc(&[1]) > 0 || zone.meta().tombstones > 0 {}
    let log_bytes =
        zone.meta().deletion_log.logged_bytes - zone.meta().deletion_log.truncated_bytes;
    assert!(log_bytes < DELETION_LOG_BYTES_MAX);
    zone.back_up(&mut backup);
    assert!(backup.is_full);
    zone.back_up(&mut backup);
    assert!(!backup.is_full);
}

#[test]
fn backup_digest_depends_on_contents_but_not_on_dots() {
    let (mut a, mut b) = (TestZone::at_newest_level(), TestZone::at_newest_level());
    a.put("k", "1");
    b.put("l", "1");
    b.delete("l");
    b.put("k", "0");
    let digest = |zone: &TestZone| zone.backup_pages(None, BackupSelection::Digest)[0].digest;
    assert_ne!(digest(&a), digest(&b));
    b.put("k", "1");
    assert_eq!(digest(&a), digest(&b));
    assert_eq!(digest(&a).1, 1);
}

#[test]
fn leased_keys_are_counted_but_excluded_from_a_backup() {
    let mut zone = TestZone::at_newest_level();
    zone.put("lasting", "1");
    let acquired = zone.apply(vec![Op::LeaseAcquire(AcquireLeaseOp {
        name: bytes("lock"),
        ttl_ms: 1_000,
        owner: 1,
        waiter: ProposalWaiter::default(),
    })]);
    let [(_, LeaseOutcome::Granted(grant))] = &acquired.leases[..] else {
        panic!("not granted")
    };
    let write = WriteOp {
        key: bytes("held"),
        content: value("1"),
        intent: WriteIntent::Blind,
        op_id: zone.new_op_id(),
        expires_at_ms: None,
        waiter: ProposalWaiter::default(),
    };
    let (lease, home) = (grant.lease.clone(), true);
    zone.apply(vec![Op::LeasedWrite {
        lease,
        is_local_lease: home,
        write,
    }]);
    let page = zone.backup_pages(None, BackupSelection::Entries).remove(0);
    let reported = page.keys.iter();
    let reported = reported.map(|key| (key.key.clone(), key.set.has_live(), key.leased));
    let expected = [(bytes("held"), false, 1), (bytes("lasting"), true, 0)];
    assert_eq!(reported.collect::<Vec<_>>(), expected);
    assert_eq!(
        zone.backup_pages(None, BackupSelection::Digest)[0].digest.1,
        1
    );
}

proptest! {
    #[test]
    fn latest_backup_matches_the_shard_after_any_operations(
        steps in prop::collection::vec((0_u8..12, 0_u8..6), 1..60),
    ) {
        let mut zone = TestZone::at_newest_level();
        let mut backup = Backup::default();
        for (step, key) in steps {
            let key = format!("k{key}");
            match step {
                0..=3 => drop(zone.put(&key, &step.to_string())),
                4 => drop(zone.write_ok(&key, value("beside"), WriteIntent::Context(CausalContext::new()))),
                5..=7 => drop(zone.delete(&key)),
                8 => drop(zone.run_gc(&[1])),
                9 => zone.restart(InjectedBugs::default()),
                10 => zone.start_backup(),
                _ => {
                    zone.back_up(&mut backup);
                    zone.assert_matches_backup(&backup);
                }
            }
        }
        zone.back_up(&mut backup);
        zone.assert_matches_backup(&backup);
    }
}
