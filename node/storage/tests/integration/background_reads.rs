//! Tests the reads that an engine runs while their caller continues.

use meridian_storage::{BackgroundRead, MemoryEngine};

use crate::journal_fixture::LAYOUT;

#[cfg(feature = "rocks")]
#[test]
fn blocked_read_delays_neither_its_caller_nor_another_read() {
    use meridian_storage::{DiskEngine, RocksOptions};

    let dir = tempfile::tempdir().unwrap();
    let engine = DiskEngine::open(dir.path(), &RocksOptions::default(), LAYOUT, || Ok(())).unwrap();
    let (unblock, blocked) = std::sync::mpsc::channel();

    let first = BackgroundRead::start(&engine, move || {
        blocked.recv_timeout(std::time::Duration::from_mins(1))
    });
    assert_eq!(first.take(), None);
    let second = BackgroundRead::start(&engine, move || unblock.send(7));

    drop(engine);
    assert_eq!((first.take(), second.take()), (Some(Ok(7)), Some(Ok(()))));
}

#[test]
fn held_read_runs_on_release_unless_it_was_dropped() {
    let engine = MemoryEngine::new();
    engine.hold_background_reads(true);
    let kept = BackgroundRead::start(&engine, || 7);
    drop(BackgroundRead::<()>::start(&engine, || panic!("cancelled")));
    assert_eq!(kept.take(), None);

    engine.hold_background_reads(false);
    assert_eq!([kept.take(), kept.take()], [Some(7), None]);
}
