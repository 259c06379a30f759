//! Tests of the journal's size, of its reaction to damage and to a full disk, and of concurrent writers.

use std::sync::atomic::{AtomicBool, Ordering};

use meridian_storage::{
    Batch, Durability, Engine, FileBackend, JournalEngine, MarkFile, Read, StorageError,
};

use crate::journal_fixture::{JournalDisk, OPTIONS, contents, maintain, stream_key};

fn append(engine: &JournalEngine, number: u64, record: Vec<u8>) -> Result<(), StorageError> {
    let mut batch = Batch::new();
    batch.put(stream_key(0, number), record);
    engine.write(&batch, Durability::Synced)
}

fn record(number: u64) -> Vec<u8> {
    number.to_be_bytes().map(|byte| byte + 1).repeat(10)
}

/// Returns a disk with 20 frames of 256 bytes, in three segments and an empty one.
fn disk_with_frames() -> (JournalDisk, JournalEngine) {
    let disk = JournalDisk::default();
    let engine = disk.open(OPTIONS).unwrap();
    (0..20).for_each(|number| append(&engine, number, record(number)).unwrap());
    let files = disk.files.list().unwrap();
    assert_eq!(files, [(1, 2048), (2, 2048), (3, 1024), (4, 0)]);
    (disk, engine)
}

fn is_corrupt(disk: &JournalDisk) -> bool {
    let before = disk.files.list().unwrap();
    let error = disk.open(OPTIONS).err();
    assert_eq!(disk.files.list().unwrap(), before);
    matches!(
        error,
        Some(StorageError::Corruption { .. } | StorageError::DamagedJournal { .. })
    )
}

#[test]
fn store_has_no_journal_until_it_is_enabled_and_prepared() {
    let disk = JournalDisk::default();
    let engine = disk.reopen(OPTIONS).unwrap();
    maintain(&engine, false).unwrap();
    engine.enable_journal();
    let failure = || Err(StorageError::Poisoned);
    assert!(engine.maintain(false, &failure).is_err());
    append(&engine, 1, record(1)).unwrap();

    assert_eq!(disk.files.list().unwrap(), []);
    assert_eq!(contents(&disk.tables.durable_copy()).unwrap().len(), 1);
}

#[test]
fn stream_records_that_are_deleted_in_time_never_reach_the_tables() {
    let disk = JournalDisk::default();
    let engine = disk.open(OPTIONS).unwrap();
    for number in 0..200 {
        append(&engine, number, record(number)).unwrap();
        let mut trim = Batch::new();
        trim.delete_range(stream_key(0, 0), stream_key(0, number.saturating_sub(5)));
        engine.write(&trim, Durability::Buffered).unwrap();
        assert!(engine.get(&stream_key(0, number)).unwrap().is_some());
        if number % 8 == 7 {
            maintain(&engine, false).unwrap();
            assert_eq!(contents(&*disk.tables).unwrap().len(), 0);
        }
    }
    assert!(disk.journal_bytes() <= 6 * OPTIONS.segment_bytes);
}

#[test]
fn journal_stays_bounded_without_maintenance_although_all_records_are_live() {
    let disk = JournalDisk::default();
    let engine = disk.open(OPTIONS).unwrap();
    for number in 0..250 {
        append(&engine, number, record(number)).unwrap();
        assert!(disk.journal_bytes() <= 2 * OPTIONS.budget_bytes + 4 * OPTIONS.segment_bytes);
    }
    assert_eq!(contents(&engine).unwrap().len(), 250);

    maintain(&engine, true).unwrap();
    assert!(disk.journal_bytes() <= OPTIONS.segment_bytes);
}

#[test]
fn value_is_stored_once_for_all_records_that_contain_it() {
    let disk = JournalDisk::default();
    let engine = disk.open(OPTIONS).unwrap();
    for number in 0..3 {
        let record = [vec![number; 2], vec![7; 900]].concat();
        append(&engine, number.into(), record).unwrap();
    }

    assert_eq!(disk.journal_bytes(), 1024 + 256 + 256);
    let reopened = disk.copy().open(OPTIONS).unwrap();
    assert_eq!(contents(&reopened).unwrap(), contents(&engine).unwrap());
}

#[test]
fn damaged_stream_record_fails_its_read_and_is_reported() {
    let (disk, engine) = disk_with_frames();
    disk.files.corrupt(1, 60);

    let error = engine.get(&stream_key(0, 0)).unwrap_err();
    assert!(matches!(error, StorageError::Corruption { .. }));
    assert!(engine.table_damage().unwrap().contains("journal segment 1"));
    assert_eq!(engine.get(&stream_key(0, 1)).unwrap().unwrap(), record(1));
}

fn verify_files(engine: &JournalEngine) -> Result<Vec<String>, StorageError> {
    let (mut next, mut repaired) = (Some(0), Vec::new());
    while let Some(from) = next {
        let check = engine.verify_files(from)?;
        repaired.extend(check.repaired);
        next = check.next;
    }
    Ok(repaired)
}

#[test]
fn verification_ends_although_writes_are_faster() {
    let (_disk, engine) = disk_with_frames();
    let (mut next, mut numbers) = (Some(0), 20..200);
    while let Some(from) = next {
        next = engine.verify_files(from).unwrap().next;
        for _ in 0..10 {
            let number = numbers.next().expect("the check follows the writes");
            append(&engine, number, record(number)).unwrap();
        }
    }
}

#[test]
fn verification_repairs_damage_outside_the_live_records() {
    for (segment, offset) in [(1, 3), (2, 256 + 34), (3, 768 + 3)] {
        let (disk, engine) = disk_with_frames();
        assert_eq!(verify_files(&engine), Ok(Vec::new()));
        disk.files.corrupt(segment, offset);
        assert!(is_corrupt(&disk.copy()));

        assert_eq!(verify_files(&engine).unwrap().len(), 1);
        append(&engine, 20, record(20)).unwrap();
        assert_eq!(
            contents(&disk.copy().open(OPTIONS).unwrap()).unwrap().len(),
            21
        );
    }
}

#[test]
fn verification_fails_if_a_live_record_is_damaged_and_adds_no_segment_when_repeated() {
    let (disk, engine) = disk_with_frames();
    disk.files.corrupt(1, 60);

    assert!(matches!(
        verify_files(&engine),
        Err(StorageError::Corruption { .. })
    ));
    let segments = disk.files.list().unwrap();
    assert!(verify_files(&engine).is_err() && engine.table_damage().is_some());
    assert_eq!(disk.files.list().unwrap(), segments);
}

#[test]
fn deleted_segments_without_live_records_are_replaced_while_the_engine_runs() {
    for deleted in [&[1][..], &[3], &[4], &[1, 2, 3, 4]] {
        let (disk, engine) = disk_with_frames();
        let mut batch = Batch::new();
        batch.delete_range(stream_key(0, 0), stream_key(1, 0));
        batch.put("key", "value");
        engine.write(&batch, Durability::Synced).unwrap();
        assert_eq!(engine.check_segment_files(), Ok(None));

        for number in deleted {
            disk.files.remove(*number);
        }
        assert!(engine.check_segment_files().unwrap().is_some());
        assert_eq!(engine.check_segment_files(), Ok(None));
        assert_eq!(
            contents(&disk.copy().open(OPTIONS).unwrap()),
            contents(&engine)
        );
    }
}

#[test]
fn missing_or_shortened_segment_is_corruption() {
    let (disk, _engine) = disk_with_frames();
    for missing in [&[1][..], &[2], &[3], &[3, 4], &[1, 2, 3, 4]] {
        let copy = disk.copy();
        for number in missing {
            copy.files.remove(*number);
        }
        assert!(is_corrupt(&copy), "{missing:?}");
    }
    for (number, len) in [(1, 0), (1, 256), (2, 300), (2, 1792), (3, 0), (3, 768)] {
        let copy = disk.copy();
        copy.files.truncate(number, len).unwrap();
        assert!(is_corrupt(&copy), "{number} {len}");
    }
}

#[test]
fn journal_and_tables_of_different_times_are_corruption() {
    let (disk, engine) = disk_with_frames();
    let old = disk.copy();
    append(&engine, 20, record(20)).unwrap();
    maintain(&engine, true).unwrap();
    let new = disk.copy();

    for (tables, files) in [(&old, &new), (&new, &old), (&JournalDisk::default(), &old)] {
        let (tables, files) = (tables.copy().tables, files.copy().files);
        let mark = std::sync::Arc::default();
        assert!(is_corrupt(&JournalDisk {
            tables,
            files,
            mark
        }));
    }
}

#[test]
fn missing_empty_segment_is_created_again_even_without_a_mark() {
    let (disk, engine) = disk_with_frames();
    for mark in [disk.mark.read(), Vec::new()] {
        let copy = disk.copy();
        copy.files.remove(4);
        copy.mark.write(&mark).unwrap();

        assert_eq!(contents(&copy.open(OPTIONS).unwrap()), contents(&engine));
        assert_eq!(copy.files.list(), disk.files.list());
    }
}

#[test]
fn missing_end_behind_a_full_segment_is_corruption_without_a_mark() {
    let copy = disk_with_frames().0.copy();
    copy.files.remove(3);
    copy.files.remove(4);
    copy.mark.write(b"not a valid mark").unwrap();
    assert!(is_corrupt(&copy));
}

#[test]
fn zeroed_frame_is_corruption_unless_it_is_the_last_and_beyond_the_mark() {
    let (disk, engine) = disk_with_frames();
    let earlier_mark = disk.mark.read();
    append(&engine, 20, record(20)).unwrap();
    let zeroed = |offset, len, mark: &[u8]| {
        let copy = disk.copy();
        copy.files.overwrite(3, offset, &vec![0; len]).unwrap();
        copy.mark.write(mark).unwrap();
        copy
    };

    for (offset, len) in [(768, 32), (768 + 64, 32), (768, 512)] {
        assert!(is_corrupt(&zeroed(offset, len, &earlier_mark)));
    }
    for offset in [1024, 1024 + 64] {
        assert!(is_corrupt(&zeroed(offset, 32, &disk.mark.read())));
        let engine = zeroed(offset, 32, &earlier_mark).open(OPTIONS).unwrap();
        assert_eq!(contents(&engine).unwrap().len(), 20);
    }
}

#[test]
fn garbled_last_frame_is_corruption_even_if_it_has_zeros_and_no_mark() {
    let (disk, engine) = disk_with_frames();
    append(&engine, 20, vec![0; 150]).unwrap();
    let copy = disk.copy();
    copy.files.corrupt(3, 1024 + 40);
    copy.mark.write(&[]).unwrap();

    assert!(is_corrupt(&copy));
}

#[test]
fn full_disk_rejects_new_batches_and_still_stores_the_accepted_ones() {
    let (disk, engine) = disk_with_frames();
    let mut accepted = Batch::new();
    accepted.put("key", "value");
    engine.write(&accepted, Durability::Buffered).unwrap();
    disk.tables.fill_disk(true);

    let error = append(&engine, 20, record(20)).unwrap_err();
    assert!(matches!(error, StorageError::DiskFull { .. }));
    (0..2).for_each(|_| maintain(&engine, true).unwrap());
    let reopened = disk.copy().open(OPTIONS).unwrap();
    assert_eq!(contents(&reopened).unwrap().len(), 21);
}

#[test]
fn segments_are_retired_only_once_the_disk_has_space_for_a_flush() {
    let (disk, engine) = disk_with_frames();
    let segments = disk.files.list().unwrap();
    disk.tables.fill_disk(true);

    (0..2).for_each(|_| maintain(&engine, true).unwrap());
    assert_eq!(disk.files.list().unwrap(), segments);
    assert_eq!(contents(&*disk.tables).unwrap().len(), 0);

    disk.tables.fill_disk(false);
    maintain(&engine, true).unwrap();
    assert_eq!(disk.files.list().unwrap(), [(3, 1024), (4, 0)]);
}

#[test]
fn failed_fsync_poisons_the_engine_and_its_views() {
    let (disk, engine) = disk_with_frames();
    let view = engine.view().unwrap();
    disk.files.fail_after(1);

    assert!(!append(&engine, 20, record(20)).unwrap_err().has_no_effect());
    assert_eq!(engine.get(b"key"), Err(StorageError::Poisoned));
    assert_eq!(view.get(b"key"), Err(StorageError::Poisoned));
}

#[test]
fn concurrent_batches_are_atomic_and_durable_while_segments_are_retired() {
    let disk = JournalDisk::default();
    let (engine, is_done) = (disk.open(OPTIONS).unwrap(), AtomicBool::new(false));
    // Each stream holds its last ten records, and a key holds the number of the last.
    let check = |source: &dyn Read| {
        let all = contents(source).unwrap();
        for (key, last) in all.iter().filter(|(key, _)| key.len() == 1) {
            let last = u64::from_be_bytes(last[..].try_into().unwrap());
            let stream = all.range(stream_key(key[0], 0)..stream_key(key[0] + 1, 0));
            let expected = (last.saturating_sub(9)..=last).map(|number| stream_key(key[0], number));
            assert!(stream.map(|(key, _)| key.clone()).eq(expected));
        }
        all
    };
    let write = |stream: u8| {
        for number in 0..2_000_u64 {
            let mut batch = Batch::new();
            batch.put(stream_key(stream, number), vec![stream; 40]);
            let first = stream_key(stream, number.saturating_sub(9));
            batch.delete_range(stream_key(stream, 0), first);
            batch.put(vec![stream], number.to_be_bytes().to_vec());
            let durability =
                [Durability::Buffered, Durability::Synced][usize::from(number % 2 == 1)];
            engine.write(&batch, durability).unwrap();
        }
    };

    std::thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let view = engine.view().unwrap();
                maintain(&engine, true).unwrap();
                check(&*view);
            }
        });
        let writers = [0, 1, 2].map(|stream| scope.spawn(move || write(stream)));
        let outcomes = writers.map(|writer| writer.join().is_ok());
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(outcomes, [true; 3]);
    });

    assert_eq!(check(&disk.copy().open(OPTIONS).unwrap()), check(&engine));
}
