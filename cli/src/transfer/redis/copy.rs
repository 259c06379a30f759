//! Copies the keys of a Redis into a keyspace.
//!
//! An interrupted copy resumes at the first batch of `SCAN` that was not stored completely. Copying a key again is harmless,
//! because its first part replaces whatever is stored.

use std::collections::{BTreeSet, VecDeque};
use std::io;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_client::{Client, DEFAULT_KEYSPACE};
use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};

use super::key_parts::KeyPart;
use super::scan_state::ScanState;
use super::scanner::{RedisSource, Scanner};
use crate::app::App;
use crate::args::ImportArgs;
use crate::exit::Failure;
use crate::human_format;
use crate::output_streams::OutputStreams;
use crate::transfer::import_run::{ImportFeed, ImportRun, ProgressStore};
use crate::transfer::import_stats::ImportUnit;
use crate::transfer::key_progress_bar;
use crate::transfer::resume::{ImportProgress, KeyspaceIdentity, ResumeFile};
use crate::transfer::source::{EntryReceiver, ParsedEntry};

/// The content of the resume file.
#[derive(Clone, Serialize, Deserialize)]
struct SavedScan {
    identity: CopyIdentity,
    state: ScanState,
}

/// Identifies a copy, so that no other copy resumes from its progress.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct CopyIdentity {
    run_id: Option<String>,
    database: i64,
    key_prefix: Option<String>,
    destination: KeyspaceIdentity,
}

/// The states of the scan between its batches, each with the number of the record that follows it.
#[derive(Clone, Default)]
struct Checkpoints(Arc<Mutex<VecDeque<(u64, ScanState)>>>);

impl Checkpoints {
    fn lock(&self) -> MutexGuard<'_, VecDeque<(u64, ScanState)>> {
        self.0.lock()
    }

    /// Returns the last state from which a scan reaches the record `number`, and discards the earlier states.
    fn before(&self, number: u64) -> Option<ScanState> {
        let mut states = self.lock();
        // The state after the last batch has the cursor 0, from which a scan would start again.
        while states
            .get(1)
            .is_some_and(|(next, state)| *next <= number && state.cursor != 0)
        {
            states.pop_front();
        }
        states.front().map(|(_, state)| state.clone())
    }

    fn latest(&self) -> ScanState {
        self.lock()
            .back()
            .map(|(_, state)| state.clone())
            .unwrap_or_default()
    }
}

struct ScanProgress {
    file: ResumeFile,
    identity: CopyIdentity,
    checkpoints: Checkpoints,
}

impl ProgressStore for ScanProgress {
    fn save(&self, last: u64, unfinished: &BTreeSet<u64>, _imported: u64) -> Result<(), Failure> {
        let state = self
            .checkpoints
            .before(unfinished.first().copied().unwrap_or(last + 1));
        self.file.save(&SavedScan {
            identity: self.identity.clone(),
            state: state.unwrap_or_default(),
        })
    }

    fn remove(&self) {
        self.file.remove();
    }
}

/// Copies all keys, and returns the totals. Fails unless every key that Meridian can store was stored.
pub(super) async fn run(
    app: &mut App<'_>,
    args: &ImportArgs,
    client: Client,
    source: RedisSource,
) -> Result<ScanState, Failure> {
    let keyspace = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
    let identity = CopyIdentity {
        run_id: source.info.run_id.clone(),
        database: source.address.database(),
        key_prefix: args.key_prefix.clone(),
        destination: KeyspaceIdentity::fetch(&client, keyspace).await?,
    };
    let (file, start) = open_resume_file(app.out, args, &source, &identity)?;
    let checkpoints = Checkpoints::default();
    checkpoints.lock().push_back((1, start.clone()));
    let feed = ImportFeed {
        unit: ImportUnit::Key,
        prior_progress: ImportProgress {
            imported: start.keys_read(),
            ..ImportProgress::default()
        },
        resume: file.map(|file| -> Box<dyn ProgressStore> {
            Box::new(ScanProgress {
                file,
                identity,
                checkpoints: checkpoints.clone(),
            })
        }),
        bar: key_progress_bar(app.out, source.keys),
        entries: spawn_scan(source, start, checkpoints.clone()),
    };
    let mut import = ImportRun::new(client, args, feed);
    let end = import.transfer(app.out).await?;
    let state = checkpoints.latest();
    import
        .report(app.out, end, state.to_json())
        .inspect_err(|_| state.print_skipped(app.out))?;
    app.out.hint(&state.describe_types());
    Ok(state)
}

/// Returns the resume file, if the copy can have one, and the state from which the scan starts.
fn open_resume_file(
    out: &mut OutputStreams,
    args: &ImportArgs,
    source: &RedisSource,
    identity: &CopyIdentity,
) -> Result<(Option<ResumeFile>, ScanState), Failure> {
    let name = format!("redis-{}", source.address)
        .replace(|ch: char| !ch.is_ascii_alphanumeric() && ch != '.', "-");
    let file = ResumeFile::locate(args.resume_file.as_deref(), Path::new(&name), ".kv-import");
    let Some(file) = file.filter(|_| identity.run_id.is_some()) else {
        out.hint("note: this import cannot be resumed, because Redis does not report its run_id");
        return Ok((None, ScanState::default()));
    };
    let state = match file.load::<SavedScan>().filter(|_| !args.restart) {
        Some(saved) if saved.identity == *identity => saved.state,
        Some(_) => {
            out.hint("note: starting from the beginning: Redis has restarted, or the saved progress belongs to another import");
            ScanState::default()
        }
        None => ScanState::default(),
    };
    if state.scanned > 0 {
        let keys = human_format::keys(state.scanned);
        out.hint(&format!(
            "note: resuming the import after {keys}; if those have changed in Redis since, add --restart"
        ));
    }
    match file.save(&SavedScan {
        identity: identity.clone(),
        state: state.clone(),
    }) {
        Ok(()) => Ok((Some(file), state)),
        Err(failure) if args.resume_file.is_some() => Err(failure),
        Err(failure) => {
            out.hint(&format!(
                "note: this import cannot be resumed without --resume-file: {}",
                human_format::failure_reason(&failure)
            ));
            Ok((None, state))
        }
    }
}

fn spawn_scan(source: RedisSource, start: ScanState, checkpoints: Checkpoints) -> EntryReceiver {
    let position = Arc::new(AtomicU64::new(start.scanned));
    EntryReceiver::spawn(Arc::clone(&position), move |sink| {
        let address = source.address.clone();
        let scan = || {
            let (mut scanner, mut number) = (Scanner::new(address.connect()?, source, start), 0);
            loop {
                let has_more = scanner.read_batch(&mut |KeyPart { record, .. }| {
                    number += 1;
                    match sink(ParsedEntry {
                        number,
                        record: Ok(Some(record)),
                    }) {
                        ControlFlow::Continue(()) => Ok(()),
                        ControlFlow::Break(()) => Err(io::ErrorKind::Interrupted.into()),
                    }
                })?;
                position.store(scanner.state.scanned, Ordering::Relaxed);
                checkpoints
                    .lock()
                    .push_back((number + 1, scanner.state.clone()));
                if !has_more {
                    return Ok(());
                }
            }
        };
        scan().map_err(|error| io::Error::other(address.explain(&error)))
    })
}

/// Reads all keys without storing them, and prints what an import would copy.
pub(super) async fn preview(
    out: &mut OutputStreams,
    source: RedisSource,
) -> Result<ScanState, Failure> {
    let bar = key_progress_bar(out, source.keys);
    let (address, progress) = (source.address.clone(), bar.clone());
    let scan = address.spawn(move |connection| {
        let (mut scanner, mut bytes) = (Scanner::new(connection, source, ScanState::default()), 0);
        let mut add = |KeyPart { record, .. }| {
            bytes += (record.key.len() + record.content_bytes()) as u64;
            Ok(())
        };
        while scanner.read_batch(&mut add)? {
            progress.set_position(scanner.state.scanned);
        }
        Ok((scanner.state, bytes))
    });
    let scanned = scan.await;
    bar.finish_and_clear();
    let (state, bytes) = scanned?;
    if out.json {
        let mut summary = state.to_json();
        summary.extend([
            ("count".to_owned(), state.keys_read().into()),
            ("bytes".to_owned(), bytes.into()),
        ]);
        out.object(&summary.into())?;
    } else {
        out.line(&format!(
            "{}, {}",
            human_format::keys(state.keys_read()),
            human_format::bytes(bytes)
        ))?;
        out.line(&state.describe_types())?;
    }
    out.hint("nothing was imported; run the command without --preview to import these keys");
    Ok(state)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_resumes_at_the_batch_of_the_first_unfinished_record() {
        let checkpoints = Checkpoints::default();
        for (next, cursor) in [(1, 0), (11, 7), (11, 9), (21, 5), (31, 0)] {
            let mut state = ScanState::default();
            state.cursor = cursor;
            checkpoints.lock().push_back((next, state));
        }
        assert_eq!(
            [10, 11, 20, 21, 31].map(|number| checkpoints.before(number).unwrap().cursor),
            [0, 9, 9, 5, 5]
        );
    }
}
