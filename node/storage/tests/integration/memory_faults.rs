//! Tests of the memory engine's fault injection.

use std::ops::ControlFlow;

use meridian_storage::{Batch, Durability, Engine, MemoryEngine, Read, StorageError, prefix_end};
use proptest::prelude::*;

fn put(key: &'static str, value: &'static str) -> Batch {
    let mut batch = Batch::new();
    batch.put(key, value);
    batch
}

fn read_all(engine: &MemoryEngine) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut found = Vec::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        found.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    };
    engine.scan(&[], &prefix_end(&[]), visit).unwrap();
    found
}

/// Returns an engine with a synced put of "a", followed by three buffered batches: a put of "b", a
/// deletion of "a", and another put of "a".
fn engine_with_three_unsynced() -> MemoryEngine {
    let engine = MemoryEngine::new();
    engine
        .write(&put("a", "synced"), Durability::Synced)
        .unwrap();
    engine.write(&put("b", "1"), Durability::Buffered).unwrap();
    let mut batch = Batch::new();
    batch.delete_range("a", "b");
    engine.write(&batch, Durability::Buffered).unwrap();
    engine.write(&put("a", "3"), Durability::Buffered).unwrap();
    engine
}

#[test]
fn crash_loses_only_a_suffix_of_the_unsynced_batches() {
    let expected: [&[(&str, &str)]; 5] = [
        &[("a", "synced")],
        &[("a", "synced"), ("b", "1")],
        &[("b", "1")],
        &[("a", "3"), ("b", "1")],
        &[("a", "3"), ("b", "1")],
    ];
    for (keep, expected) in expected.iter().enumerate() {
        let engine = engine_with_three_unsynced();
        assert_eq!(engine.unsynced(), 3);
        engine.crash(keep);
        let found = read_all(&engine);
        let found: Vec<(&[u8], &[u8])> = found.iter().map(|(k, v)| (&k[..], &v[..])).collect();
        let expected: Vec<(&[u8], &[u8])> = expected
            .iter()
            .map(|(k, v)| (k.as_bytes(), v.as_bytes()))
            .collect();
        assert_eq!(found, expected, "keeping {keep}");
        assert_eq!(engine.unsynced(), 0);
    }
}

#[test]
fn batches_after_a_torn_or_missing_batch_are_dropped() {
    for torn in 0..3 {
        let (engine, expected) = (engine_with_three_unsynced(), engine_with_three_unsynced());
        assert_eq!(engine.crash_scattered(|index| *index != torn), torn);
        expected.crash(torn);
        assert_eq!(read_all(&engine), read_all(&expected));
    }
}

#[test]
fn synced_write_makes_earlier_buffered_writes_durable() {
    let engine = engine_with_three_unsynced();
    engine.write(&Batch::new(), Durability::Synced).unwrap();
    let before = read_all(&engine);
    engine.crash(0);
    assert_eq!(read_all(&engine), before);
}

#[test]
fn failed_write_poisons_until_restart_and_may_or_may_not_survive() {
    for keep in [0, 1] {
        let engine = MemoryEngine::new();
        engine.fail_next_write(StorageError::Io {
            detail: "injected".into(),
        });
        assert!(matches!(
            engine.write(&put("a", "1"), Durability::Synced),
            Err(StorageError::Io { .. })
        ));
        assert_eq!(engine.get(b"a"), Err(StorageError::Poisoned));
        assert_eq!(
            engine.write(&put("b", "1"), Durability::Buffered),
            Err(StorageError::Poisoned)
        );
        assert_eq!(engine.view().err(), Some(StorageError::Poisoned));
        engine.crash(keep);
        assert_eq!(engine.get(b"a").unwrap().is_some(), keep == 1);
    }
}

#[test]
fn full_disk_rejects_writes_without_effect_until_space_is_freed() {
    let engine = MemoryEngine::new();
    engine.write(&put("a", "1"), Durability::Synced).unwrap();
    engine.fill_disk(true);
    let error = engine
        .write(&put("b", "1"), Durability::Synced)
        .unwrap_err();
    assert!(error.has_no_effect() && error.is_retryable());
    assert_eq!(engine.get(b"a").unwrap().unwrap(), "1");
    assert_eq!(engine.get(b"b").unwrap(), None);
    engine.fill_disk(false);
    engine.write(&put("b", "1"), Durability::Synced).unwrap();
    assert_eq!(engine.get(b"b").unwrap().unwrap(), "1");
}

#[test]
fn corrupt_key_fails_only_its_own_reads_until_it_is_overwritten() {
    let engine = engine_with_three_unsynced();
    engine.corrupt(b"b");
    engine.corrupt(b"absent");
    assert!(matches!(
        engine.get(b"b"),
        Err(StorageError::Corruption { .. })
    ));
    assert_eq!(engine.get(b"a").unwrap().unwrap(), "3");
    assert_eq!(engine.get(b"absent").unwrap(), None);
    let mut seen = Vec::new();
    let result = engine.scan(b"a", b"z", &mut |key, _| {
        seen.push(key.to_vec());
        ControlFlow::Continue(())
    });
    assert!(matches!(result, Err(StorageError::Corruption { .. })));
    assert_eq!(seen, [b"a"]);
    engine.write(&put("b", "2"), Durability::Synced).unwrap();
    assert_eq!(engine.get(b"b").unwrap().unwrap(), "2");
}

#[test]
fn fork_is_independent_and_durable_copy_contains_only_synced_data() {
    let engine = engine_with_three_unsynced();
    let durable = engine.durable_copy();
    let fork = engine.fork();
    fork.write(&put("c", "1"), Durability::Synced).unwrap();
    assert_eq!(engine.get(b"c").unwrap(), None);
    assert_eq!(fork.len(), 3);
    assert_eq!(read_all(&durable), [(b"a".to_vec(), b"synced".to_vec())]);
    assert_eq!(engine.unsynced(), 3);
}

proptest! {
    /// For any sequence of batches, a crash restores exactly the contents and the size that the
    /// engine had after the last surviving batch.
    #[test]
    fn crash_restores_exactly_the_state_after_the_kept_batches(
        batches in prop::collection::vec(prop::collection::vec((0_u8..6, 0_u8..6, 0_u8..4), 0..6), 1..12),
        synced in any::<prop::sample::Index>(),
        keep in any::<prop::sample::Index>(),
    ) {
        let synced = synced.index(batches.len());
        let engine = MemoryEngine::new();
        let mut states = Vec::new();
        for (at, changes) in batches.iter().enumerate() {
            let mut batch = Batch::new();
            // Keep the batch non-empty, because the engine does not count an empty batch as a
            // write.
            batch.put(vec![9], vec![9]);
            for &(key, other, what) in changes {
                match what {
                    0 => batch.delete(vec![key]),
                    1 => batch.delete_range(vec![key], vec![other]),
                    _ => batch.put(vec![key], vec![other; usize::from(what)]),
                }
            }
            let durability = if at == synced { Durability::Synced } else { Durability::Buffered };
            engine.write(&batch, durability).unwrap();
            states.push((read_all(&engine), engine.size_bytes().unwrap()));
        }
        let keep = keep.index(batches.len() - synced);
        engine.crash(keep);
        prop_assert_eq!(&(read_all(&engine), engine.size_bytes().unwrap()), &states[synced + keep]);
    }
}
