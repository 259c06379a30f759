//! Damages every kind of file of a real store. The store must then have every acknowledged write, or report the damage.
//!
//! `journal_crashes` adds failed fsyncs, which need a model of the page cache.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_storage::{
    BackgroundLoad, Batch, BugSwitch, DiskEngine, Durability, Engine, LoadOptions, RocksOptions,
    StorageError, salvage_into,
};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::journal_fixture::{Contents, LAYOUT, contents, stream_key};

/// The seeds of each test. `DAMAGE_SEEDS` selects more of them.
fn seeds() -> std::ops::Range<u64> {
    0..std::env::var("DAMAGE_SEEDS").map_or(1, |count| count.parse().unwrap())
}

#[derive(Clone, Copy, Debug)]
enum Damage {
    FlippedBit,
    ZeroedRange,
    ZeroedEnd,
    Cut,
    Deletion,
}

const DAMAGES: [Damage; 5] = [
    Damage::FlippedBit,
    Damage::ZeroedRange,
    Damage::ZeroedEnd,
    Damage::Cut,
    Damage::Deletion,
];

impl Damage {
    fn apply(self, path: &Path, rng: &mut StdRng) {
        // A running store may have just deleted the file itself.
        let Ok(mut bytes) = fs::read(path) else {
            return;
        };
        // Padding and preallocated space are zeros, so aim at a byte that is not.
        let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
        let pick = |from: usize, rng: &mut StdRng| {
            used.get(rng.random_range(from..used.len().max(1))).copied()
        };
        let (anywhere, near_end) = (pick(0, rng), pick(used.len().saturating_sub(200), rng));

        match (self, anywhere.zip(near_end)) {
            (Self::Deletion, _) => return drop(fs::remove_file(path)),
            (_, None) => {}
            (Self::FlippedBit, Some((at, _))) => bytes[at] ^= 1 << rng.random_range(0..8),
            (Self::ZeroedRange, Some((at, _))) => bytes
                .iter_mut()
                .skip(at)
                .take(rng.random_range(1..9_000))
                .for_each(|byte| *byte = 0),
            (Self::ZeroedEnd, Some((_, at))) => bytes[at..].fill(0),
            (Self::Cut, Some((at, near_end))) => {
                bytes.truncate(if rng.random() { at } else { near_end });
            }
        }
        fs::write(path, bytes).unwrap();
    }
}

fn options() -> RocksOptions {
    RocksOptions {
        block_cache_bytes: 1 << 20,
        write_buffer_bytes: 1 << 20,
        ..RocksOptions::default()
    }
}

fn open(path: &Path) -> Result<Arc<dyn Engine>, StorageError> {
    Ok(Arc::new(DiskEngine::open(
        path,
        &options(),
        LAYOUT,
        || Ok(()),
    )?))
}

fn write(
    engine: &dyn Engine,
    expected: &mut Contents,
    key: Vec<u8>,
    bytes: usize,
    rng: &mut StdRng,
) {
    let (mut batch, mut record) = (Batch::new(), vec![0; bytes]);
    rng.fill(&mut record[..]);
    batch.put(key.clone(), record.clone());
    engine.write(&batch, Durability::Synced).unwrap();
    expected.insert(key, record);
}

/// Adds a table whose keys begin with `kind`.
fn ingest(engine: &Arc<dyn Engine>, expected: &mut Contents, kind: u8) {
    let loaded: Contents = (0..200)
        .map(|number| (vec![kind, number], vec![number; 50]))
        .collect();
    expected.extend(loaded.clone());
    let sizes = LoadOptions {
        batch_bytes: 100,
        table_bytes: 1 << 20,
        ingest_before_sync: BugSwitch::OFF,
    };
    let mut load = BackgroundLoad::new(engine, sizes);
    load.start_step(move |loader| {
        loaded
            .iter()
            .try_for_each(|(key, record)| loader.put(key, record))?;
        loader.finish()
    });
    let outcome: Result<(), StorageError> = loop {
        match load.take() {
            Some(outcome) => break outcome,
            None => std::thread::yield_now(),
        }
    };
    outcome.unwrap();
}

/// Fills a store with flushed, ingested and journaled records, stream records and large values.
fn fill(path: &Path, rng: &mut StdRng) -> (Arc<dyn Engine>, Contents) {
    let (engine, mut expected) = (open(path).unwrap(), Contents::new());
    (0..20).for_each(|number| write(&*engine, &mut expected, vec![1, number], 100, rng));
    engine.enable_value_log();
    engine.enable_journal();
    while engine.create_table(&[2]).unwrap().is_none() {
        std::thread::yield_now();
    }

    write(&*engine, &mut expected, vec![3], 300_000, rng);
    for number in 0..20 {
        write(&*engine, &mut expected, vec![4, number], 100, rng);
        write(
            &*engine,
            &mut expected,
            stream_key(0, number.into()),
            100,
            rng,
        );
    }

    ingest(&engine, &mut expected, 2);
    (0..5).for_each(|number| write(&*engine, &mut expected, vec![5, number], 100, rng));
    (engine, expected)
}

/// The contents of a store's files, by their relative paths.
type Image = BTreeMap<PathBuf, Vec<u8>>;

fn read_image(root: &Path) -> Image {
    let (mut directories, mut image) = (vec![root.to_owned()], Image::new());
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().path())
        {
            if path.is_dir() {
                directories.push(path);
            } else if let Ok(bytes) = fs::read(&path) {
                image.insert(path.strip_prefix(root).unwrap().to_owned(), bytes);
            }
        }
    }
    image
}

/// Returns the files that a kill would leave of a running store.
fn image_after_kill(root: &Path) -> Image {
    let mut images = std::iter::repeat_with(|| (read_image(root), read_image(root)));
    images.find(|(first, second)| first == second).unwrap().0
}

fn restore(image: &Image) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    for (name, bytes) in image {
        let path = dir.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }
    dir
}

/// Checks that a salvage keeps the damaged files, invents nothing, and reports any loss.
fn check_salvage(path: &Path, expected: &Contents, case: &str) {
    let (before, target) = (read_image(path), tempfile::tempdir().unwrap());
    let (engine, loss) = salvage_into(path, &target.path().join("store"), &options(), LAYOUT)
        .unwrap_or_else(|error| panic!("{case}: {error}"));

    for (key, record) in expected {
        let is_reported = match (key[0], meridian_storage::Read::get(&engine, key)) {
            (_, Ok(Some(found))) => found == record,
            (_, Err(_)) => !loss.value_files.is_empty(),
            (0x80, Ok(None)) => loss.log.is_rolled_back || loss.log.has_stream_gaps,
            // Ingested and flushed records do not depend on the journal.
            (kind, Ok(None)) => loss.log.is_rolled_back && kind > 2,
        };
        assert!(is_reported, "{case}: key {key:?}, {loss:?}");
    }
    drop(engine);
    assert!(read_image(path) == before, "{case}");
}

#[test]
fn damaged_store_has_every_acknowledged_write_or_reports_the_damage() {
    for seed in seeds() {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let (engine, expected) = fill(dir.path(), &mut rng);
        let killed = image_after_kill(dir.path());
        drop(engine);

        let (mut intact, mut salvaged) = (0, 0);
        for (stop, image) in [("kill", killed), ("clean stop", read_image(dir.path()))] {
            for (name, damage) in image
                .keys()
                .flat_map(|name| DAMAGES.map(|damage| (name, damage)))
            {
                let (copy, case) = (
                    restore(&image),
                    format!("seed {seed}, {stop}, {damage:?} in {}", name.display()),
                );
                damage.apply(&copy.path().join(name), &mut rng);

                match open(copy.path()).and_then(|engine| contents(&*engine)) {
                    Ok(found) => {
                        assert!(found == expected, "{case}");
                        intact += 1;
                    }
                    Err(
                        StorageError::DamagedJournal { .. }
                        | StorageError::MissingValueFiles { .. },
                    ) => {
                        check_salvage(copy.path(), &expected, &case);
                        salvaged += 1;
                    }
                    Err(StorageError::Corruption { .. }) => {
                        let is_data = name
                            .extension()
                            .is_some_and(|kind| kind == "sst" || kind == "values");
                        // The manifest's copy may lack the edits of the last second.
                        let is_uncopied =
                            stop == "kill" && name.to_string_lossy().starts_with("MANIFEST");
                        assert!(is_data || is_uncopied, "{case}");
                    }
                    Err(error) => panic!("{case}: {error}"),
                }
            }
        }
        assert!(intact > 0 && salvaged > 0);
    }
}

/// Reads all records and files, as a scrub does.
fn scrub(engine: &dyn Engine) -> Result<(), StorageError> {
    engine.clear_cache();
    contents(&*engine.uncached_view()?)?;
    let mut next = Some(0);
    while let Some(from) = next {
        next = engine.verify_files(from)?.next;
    }
    Ok(())
}

#[test]
fn store_that_passes_a_scrub_can_restart() {
    for seed in seeds() {
        let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(seed));
        let (engine, expected) = fill(dir.path(), &mut rng);
        let image = image_after_kill(dir.path());
        drop(engine);

        let mut passes = 0;
        for index in 0.. {
            let copy = restore(&image);
            let engine = open(copy.path()).unwrap();
            let files: Vec<PathBuf> = read_image(copy.path()).into_keys().collect();
            let Some(name) = files.get(index / DAMAGES.len()) else {
                break;
            };
            let damage = DAMAGES[index % DAMAGES.len()];
            damage.apply(&copy.path().join(name), &mut rng);

            if scrub(&*engine).is_ok() {
                let killed = restore(&image_after_kill(copy.path()));
                let found = open(killed.path()).and_then(|restarted| contents(&*restarted));
                assert!(
                    found.as_ref() == Ok(&expected),
                    "seed {seed}, {damage:?} in {}: {:?}",
                    name.display(),
                    found.err()
                );
                passes += 1;
            }
        }
        assert!(passes > 0);
    }
}

#[test]
fn deleted_manifest_receives_new_edits_after_a_scrub() {
    let (dir, mut rng) = (tempfile::tempdir().unwrap(), StdRng::seed_from_u64(0));
    let (engine, mut expected) = fill(dir.path(), &mut rng);
    let current = fs::read_to_string(dir.path().join("CURRENT")).unwrap();
    fs::remove_file(dir.path().join(current.trim_end())).unwrap();

    scrub(&*engine).unwrap();
    ingest(&engine, &mut expected, 6);

    // The copy lacks the edits of a compaction for up to a second.
    let mut image = image_after_kill(dir.path());
    image.remove(Path::new("manifest.copy")).unwrap();
    let killed = restore(&image);
    let found = open(killed.path()).and_then(|restarted| contents(&*restarted));
    assert!(found.as_ref() == Ok(&expected), "{:?}", found.err());
}
