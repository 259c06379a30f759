//! A simulation of the journal: random batches, reads, views, maintenance, power losses at any
//! system call, and damage, compared with an ordered map. It must detect each injected bug.

use std::ops::ControlFlow;

use meridian_storage::{
    Batch, BugSwitch, Durability, Engine, FileBackend, InjectedJournalBugs, JournalEngine,
    JournalOptions, Read, StorageError, View,
};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::journal_fixture::{
    Contents, JournalDisk, LAYOUT, OPTIONS, SECTOR_BYTES, contents, maintain, stream_key,
};

const STEPS: usize = 300;

type Check = Result<(), String>;

struct Simulation {
    rng: SmallRng,
    disk: JournalDisk,
    options: JournalOptions,
    engine: JournalEngine,
    /// The state at the last sync, and after each batch since.
    states: Vec<Contents>,
    /// The state after each batch since the start.
    history: Vec<Contents>,
    view: Option<(Box<dyn View>, Contents)>,
    next_numbers: [u64; 3],
    /// The values of records are drawn from these, so that they repeat.
    values: Vec<Vec<u8>>,
}

fn ensure(condition: bool, violation: &str) -> Check {
    condition.then_some(()).ok_or_else(|| violation.to_owned())
}

fn describe(error: StorageError) -> String {
    error.to_string()
}

impl Simulation {
    fn run(seed: u64, injected_bugs: InjectedJournalBugs) -> Check {
        let (disk, mut rng) = (JournalDisk::default(), SmallRng::seed_from_u64(seed));
        let options = JournalOptions {
            injected_bugs,
            stream_records_max: if rng.random() { 60 } else { 1_000 },
            ..OPTIONS
        };
        let mut simulation = Self {
            engine: disk.reopen(options).unwrap(),
            rng,
            disk,
            options,
            states: vec![Contents::new()],
            history: vec![Contents::new()],
            view: None,
            next_numbers: [250; 3],
            values: vec![Vec::new(); 4],
        };
        (0..STEPS).try_for_each(|_| simulation.step())?;
        simulation.crash()
    }

    fn state(&self) -> &Contents {
        self.states.last().unwrap()
    }

    fn step(&mut self) -> Check {
        match self.rng.random_range(0..100) {
            0..55 => self.write()?,
            55..65 => {
                self.engine.enable_journal();
                if let Err(error) = maintain(&self.engine, self.rng.random_bool(0.1)) {
                    self.crash_after(&error)?;
                }
            }
            65..85 => self.check_reads()?,
            85..88 => {
                let view = self.engine.view().map_err(describe)?;
                self.view = Some((view, self.state().clone()));
            }
            88..94 => {
                if let Some((view, expected)) = &self.view {
                    let found = contents(&**view).map_err(describe)?;
                    ensure(found == *expected, "a view has changed")?;
                }
            }
            94..96 => self.disk.files.fail_after(self.rng.random_range(0..8)),
            96 => self.disk.tables.fail_next_write(StorageError::Io {
                detail: "injected".to_owned(),
            }),
            97..99 => self.check_damage()?,
            _ => self.crash()?,
        }
        Ok(())
    }

    fn key(&mut self) -> Vec<u8> {
        let stream = self.rng.random_range(0..3);
        let next = self.next_numbers[usize::from(stream)];
        let mut key = stream_key(stream, next - self.rng.random_range(0..40));
        match self.rng.random_range(0..8) {
            0..4 => key = vec![1, self.rng.random_range(0..20)],
            4 => key.truncate(self.rng.random_range(1..10)),
            _ => {}
        }
        key
    }

    fn record(&mut self) -> Vec<u8> {
        let slot = self.rng.random_range(0..self.values.len());
        if self.rng.random_bool(0.2) {
            let (len, scale) = (self.rng.random_range(0..90), self.rng.random_range(0..2));
            self.values[slot] = (0..len).map(|_| scale * self.rng.random::<u8>()).collect();
        }
        [&self.rng.random::<[u8; 2]>()[..], &self.values[slot]].concat()
    }

    fn batch(&mut self) -> (Batch, Contents) {
        let (mut batch, mut state) = (Batch::new(), self.state().clone());
        for _ in 0..self.rng.random_range(0..8) {
            let (mut key, stream) = (self.key(), self.rng.random_range(0..3));
            match self.rng.random_range(0..30) {
                kind @ 0..26 => {
                    if kind < 16 {
                        self.next_numbers[usize::from(stream)] += 1;
                        key = stream_key(stream, self.next_numbers[usize::from(stream)]);
                    }
                    let record = self.record();
                    state.insert(key.clone(), record.clone());
                    batch.put(key, record);
                }
                26..28 => {
                    state.remove(&key);
                    batch.delete(key);
                }
                kind => {
                    let mut to = self.key();
                    if kind == 28 {
                        key = to[..to.len().min(2)].to_vec();
                    } else if self.rng.random() {
                        to = [&key[..key.len().min(2)], &[0xff]].concat();
                    }
                    state.retain(|stored, _| !(key <= *stored && *stored < to));
                    batch.delete_range(key, to);
                }
            }
        }
        (batch, state)
    }

    fn write(&mut self) -> Check {
        let (batch, state) = self.batch();
        self.history.push(state.clone());
        self.states.push(state);
        let is_synced = self.rng.random_bool(0.4);
        let durability = if is_synced {
            Durability::Synced
        } else {
            Durability::Buffered
        };

        match self.engine.write(&batch, durability) {
            Ok(()) if is_synced => self.states = vec![self.state().clone()],
            Ok(()) => {}
            Err(error) => self.crash_after(&error)?,
        }
        Ok(())
    }

    fn check_reads(&mut self) -> Check {
        let (from, to, limit) = (self.key(), self.key(), self.rng.random_range(1..30));
        let value = self.engine.get(&from).map_err(describe)?;
        let expected = self.state().get(&from).map(Vec::as_slice);
        ensure(value.as_deref() == expected, "a get is wrong")?;

        let mut expected: Vec<_> = self.state().clone().into_iter().collect();
        expected.retain(|(key, _)| from <= *key && *key < to);
        let mut found = Vec::new();
        let mut visit = |key: &[u8], value: &[u8]| {
            found.push((key.to_vec(), value.to_vec()));
            if found.len() == limit {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        };
        let scanned = if self.rng.random() {
            self.engine.scan(&from, &to, &mut visit)
        } else {
            expected.reverse();
            self.engine.scan_back(&from, &to, &mut visit)
        };
        scanned.map_err(describe)?;
        expected.truncate(limit);
        ensure(found == expected, "a scan is wrong")
    }

    /// Flips a byte of a copy of the journal, or zeroes or cuts the rest of a segment. The copy must then be rejected or have lost nothing.
    fn check_damage(&mut self) -> Check {
        let copy = self.disk.copy();
        let files = copy.files.list().unwrap();
        let files: Vec<_> = files.into_iter().filter(|(_, len)| *len > 0).collect();
        if files.is_empty() {
            return Ok(());
        }

        let (number, len) = files[self.rng.random_range(0..files.len())];
        let offset = self.rng.random_range(0..usize::try_from(len).unwrap());
        let at = u64::try_from(offset).unwrap();
        match self.rng.random_range(0..3) {
            0 => copy.files.corrupt(number, offset),
            1 => copy.files.truncate(number, at).unwrap(),
            _ => {
                let zeros = vec![0; usize::try_from(len - at).unwrap()];
                copy.files.overwrite(number, at, &zeros).unwrap();
            }
        }
        match copy.open(self.options) {
            Ok(engine) => {
                let found = contents(&engine).map_err(describe)?;
                ensure(self.states.contains(&found), "damage went unnoticed")
            }
            Err(StorageError::DamagedJournal { .. }) => self.check_salvage(&copy),
            Err(error) => Err(describe(error)),
        }
    }

    /// A salvage must return to an earlier state, and must have lost only what it reports.
    fn check_salvage(&self, copy: &JournalDisk) -> Check {
        copy.tables.crash(0);
        let loss = copy.salvage(self.options).map_err(describe)?;
        let engine = copy.reopen(self.options).map_err(describe)?;
        let found = contents(&engine).map_err(describe)?;

        let is_compared =
            |(key, _): &(&Vec<u8>, &Vec<u8>)| !loss.has_stream_gaps || !(LAYOUT.is_stream_key)(key);
        let matches = |state: &Contents| {
            state
                .iter()
                .filter(is_compared)
                .eq(found.iter().filter(is_compared))
        };
        let earlier = self.history.iter().filter(|_| loss.is_rolled_back);
        let mut allowed = self.states.iter().chain(earlier);
        ensure(allowed.any(matches), "a salvage left a wrong state")
    }

    fn crash_after(&mut self, error: &StorageError) -> Check {
        ensure(error.to_string().contains("injected"), &error.to_string())?;
        if self.rng.random() || !self.engine.is_active() {
            return self.crash();
        }

        // Only the process restarts, so the page cache survives.
        self.view = None;
        self.disk.files.restart();
        self.disk.tables.crash(0);
        self.engine = self.disk.reopen(self.options).map_err(describe)?;
        self.check_recovered_state()
    }

    fn crash(&mut self) -> Check {
        let synced_to = self.engine.synced_to();
        self.view = None;
        loop {
            let (is_torn, share) = (self.rng.random::<bool>(), self.rng.random_range(0..300));
            let is_written = || !is_torn || self.rng.random_bool(0.8);
            let files = &self.disk.files;
            files.crash_by_sector(SECTOR_BYTES, |bytes| bytes * share / 100, is_written);
            self.disk.mark.crash(self.rng.random());
            let tables = &self.disk.tables;
            tables.crash(self.rng.random_range(0..=tables.unsynced()));

            // The power may also fail during the recovery.
            if self.rng.random_bool(0.2) {
                files.fail_after(self.rng.random_range(0..3));
            }
            match self.disk.reopen(self.options) {
                Ok(engine) => break self.engine = engine,
                Err(error) => ensure(error.to_string().contains("injected"), &error.to_string())?,
            }
        }

        ensure(self.engine.synced_to() >= synced_to, "the position fell")?;
        self.check_recovered_state()
    }

    fn check_recovered_state(&mut self) -> Check {
        let found = contents(&self.engine).map_err(describe)?;
        ensure(self.states.contains(&found), "a crash left a wrong state")?;
        self.states = vec![found];
        Ok(())
    }
}

#[test]
fn journal_behaves_like_an_ordered_map_and_keeps_every_synced_batch() {
    let seeds = std::env::var("JOURNAL_SEEDS").map_or(300, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        let outcome = Simulation::run(seed, InjectedJournalBugs::default());
        assert_eq!(outcome, Ok(()), "seed {seed}");
    }
}

#[test]
fn every_injected_bug_is_detected() {
    let switches: [fn(&mut InjectedJournalBugs) -> &mut BugSwitch; 10] = [
        |bugs| &mut bugs.insert_before_sync,
        |bugs| &mut bugs.delete_before_flush,
        |bugs| &mut bugs.delete_under_view,
        |bugs| &mut bugs.retire_without_move,
        |bugs| &mut bugs.refer_across_segments,
        |bugs| &mut bugs.replay_skips_deletions,
        |bugs| &mut bugs.view_without_pending,
        |bugs| &mut bugs.damage_is_torn_tail,
        |bugs| &mut bugs.ignore_sync_mark,
        |bugs| &mut bugs.trust_page_cache,
    ];
    for switch in switches {
        let mut bugs = InjectedJournalBugs::default();
        *switch(&mut bugs) = BugSwitch::ON;
        let is_detected = (0..100).any(|seed| Simulation::run(seed, bugs).is_err());
        assert!(is_detected, "{bugs:?}");
    }
}
