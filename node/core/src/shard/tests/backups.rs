//! Tests of incremental backups. Applying a shard's reported changes to the previous backup must
//! produce the shard's current contents.

use proptest::prelude::*;

use super::*;
use crate::api::backup::{Changed, ChangedPage, LogPlace, Want};
use crate::api::lease::{AcquireOp, LeaseOutcome};
use crate::api::request::{Answer, Query};
use crate::catalog::level::Level;
use crate::limits::GONE_KEYS_BYTES_MAX;
use crate::log::command::BackupNote;

/// A backup of the shard: the log position at which it was taken, and the contents of each key.
#[derive(Default)]
struct Backup {
    place: Option<LogPlace>,
    keys: BTreeMap<Bytes, Vec<Content>>,
    /// The number of keys that the shard reported for the latest backup. `is_full` indicates
    /// whether that backup was full or incremental.
    told: usize,
    full: bool,
}

impl Zone {
    fn risen() -> Self {
        let mut zone = Self::new(1);
        let level = Level::NEWEST;
        zone.entry(vec![Op::Rise { level }]);
        zone
    }

    fn backup_begins(&mut self) {
        self.entry(vec![Op::Backup(BackupNote::Begins)]);
    }

    fn pages(&self, since: Option<LogPlace>, want: Want) -> Vec<ChangedPage> {
        let mut pages = Vec::new();
        let mut from = Bytes::new();
        loop {
            let query = Query::Changed(Changed {
                shard: PLACE.shard,
                since,
                from,
                want,
            });
            let Answer::Changed(page) =
                crate::reads::serve(&self.engine, PLACE.keyspace, 1, &query).unwrap()
            else {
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
        self.backup_begins();
        let gone = self.pages(backup.place, Want::Gone);
        let changed = self.pages(backup.place, Want::Entries);
        let (place, full) = (changed[0].place, changed[0].full);
        if full {
            backup.keys.clear();
        }
        backup.told = 0;
        for entry in gone.into_iter().chain(changed).flat_map(|page| page.keys) {
            backup.told += 1;
            let versions = entry.set.versions().into_iter();
            let held: Vec<_> = versions.map(|version| version.content()).collect();
            if entry.set.has_live() {
                backup.keys.insert(entry.key, held);
            } else {
                backup.keys.remove(&entry.key);
            }
        }
        (backup.place, backup.full) = (Some(place), full);
        self.entry(vec![Op::Backup(BackupNote::Whole {
            through: place.index,
            cut_ms: self.clock_ms,
        })]);
    }

    /// Asserts that `backup` equals the shard's current contents.
    fn is_in(&self, backup: &Backup) {
        let mut held = BTreeMap::new();
        let all = self.pages(None, Want::Entries);
        for entry in all.into_iter().flat_map(|page| page.keys) {
            let versions = entry.set.versions().into_iter();
            let contents: Vec<_> = versions.map(|version| version.content()).collect();
            held.insert(entry.key, contents);
        }
        assert_eq!(held, backup.keys);
    }
}

#[test]
fn an_increment_tells_what_has_changed_and_what_has_gone() {
    let mut zone = Zone::risen();
    for key in ["a", "b", "c", "d"] {
        zone.put(key, "1");
    }
    let mut backup = Backup::default();
    zone.back_up(&mut backup);
    assert!(backup.full);
    zone.put("b", "2");
    zone.delete("c");
    assert_eq!(zone.collect(&[1]), 1);
    zone.back_up(&mut backup);
    assert_eq!((backup.full, backup.told), (false, 2));
    zone.is_in(&backup);
    zone.back_up(&mut backup);
    assert_eq!((backup.full, backup.told), (false, 0));
}

#[test]
fn what_went_before_backups_began_makes_the_next_one_whole() {
    let mut zone = Zone::risen();
    zone.put("a", "1");
    let place = zone.pages(None, Want::Entries)[0].place;
    zone.delete("a");
    assert_eq!(zone.collect(&[1]), 1);
    assert!(zone.pages(Some(place), Want::Entries)[0].full);
    assert!(zone.pages(Some(place), Want::Gone)[0].keys.is_empty());
}

#[test]
fn below_the_feature_level_everything_is_told() {
    let mut zone = Zone::new(1);
    let mut backup = Backup::default();
    for _ in 0..2 {
        zone.put("a", "1");
        zone.back_up(&mut backup);
        assert!(backup.full);
    }
    assert_eq!(zone.meta().gone, crate::store::meta::GoneKeys::default());
}

#[test]
fn another_log_or_a_place_that_is_to_come_is_not_believed() {
    let mut zone = Zone::risen();
    zone.put("a", "1");
    let place = zone.pages(None, Want::Entries)[0].place;
    assert!(!zone.pages(Some(place), Want::Entries)[0].full);
    let (log, index) = (incarnation(2), place.index + 1);
    for wrong in [LogPlace { log, ..place }, LogPlace { index, ..place }] {
        assert!(zone.pages(Some(wrong), Want::Entries)[0].full);
    }
}

#[test]
fn more_keys_than_are_remembered_make_the_next_backup_whole_and_the_one_after_small() {
    let mut zone = Zone::risen();
    let mut backup = Backup::default();
    let long = "k".repeat(4_000);
    let count = usize::try_from(GONE_KEYS_BYTES_MAX).unwrap() / long.len() + 1;
    zone.back_up(&mut backup);
    for number in 0..count {
        let key = format!("{long}{number}");
        zone.put(&key, "1");
        zone.delete(&key);
    }
    while zone.collect(&[1]) > 0 || zone.meta().tombstones > 0 {}
    let kept = zone.meta().gone.entered_bytes - zone.meta().gone.forgotten_bytes;
    assert!(kept < GONE_KEYS_BYTES_MAX);
    zone.back_up(&mut backup);
    assert!(backup.full);
    zone.back_up(&mut backup);
    assert!(!backup.full);
}

#[test]
fn a_digest_tells_contents_and_not_dots() {
    let (mut a, mut b) = (Zone::risen(), Zone::risen());
    a.put("k", "1");
    b.put("l", "1");
    b.delete("l");
    b.put("k", "0");
    let digest = |zone: &Zone| zone.pages(None, Want::Digest)[0].digest;
    assert_ne!(digest(&a), digest(&b));
    b.put("k", "1");
    assert_eq!(digest(&a), digest(&b));
    assert_eq!(digest(&a).1, 1);
}

#[test]
fn what_vanishes_with_a_lease_is_counted_and_left_out() {
    let mut zone = Zone::risen();
    zone.put("lasting", "1");
    let acquired = zone.entry(vec![Op::LeaseAcquire(AcquireOp {
        name: bytes("lock"),
        ttl_ms: 1_000,
        owner: 1,
        waiter: Waiter::default(),
    })]);
    let [(_, LeaseOutcome::Granted(holding))] = &acquired.leases[..] else {
        panic!("not granted")
    };
    let write = WriteOp {
        key: bytes("held"),
        content: value("1"),
        intent: WriteIntent::Blind,
        op_id: zone.new_op_id(),
        expires_at_ms: None,
        waiter: Waiter::default(),
    };
    let (lease, home) = (holding.lease.clone(), true);
    zone.entry(vec![Op::LeasedWrite { lease, home, write }]);
    let page = zone.pages(None, Want::Entries).remove(0);
    let told = page.keys.iter();
    let told = told.map(|key| (key.key.clone(), key.set.has_live(), key.leased));
    let expected = [(bytes("held"), false, 1), (bytes("lasting"), true, 0)];
    assert_eq!(told.collect::<Vec<_>>(), expected);
    assert_eq!(zone.pages(None, Want::Digest)[0].digest.1, 1);
}

proptest! {
    #[test]
    fn whatever_happens_between_backups_the_last_one_has_what_the_shard_holds(
        steps in prop::collection::vec((0_u8..12, 0_u8..6), 1..60),
    ) {
        let mut zone = Zone::risen();
        let mut backup = Backup::default();
        for (step, key) in steps {
            let key = format!("k{key}");
            match step {
                0..=3 => drop(zone.put(&key, &step.to_string())),
                4 => drop(zone.written(&key, value("beside"), WriteIntent::Context(CausalContext::new()))),
                5..=7 => drop(zone.delete(&key)),
                8 => drop(zone.collect(&[1])),
                9 => zone.restart(PlantedBugs::default()),
                10 => zone.backup_begins(),
                _ => {
                    zone.back_up(&mut backup);
                    zone.is_in(&backup);
                }
            }
        }
        zone.back_up(&mut backup);
        zone.is_in(&backup);
    }
}
