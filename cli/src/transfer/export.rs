//! The `kv export` command, which writes all records of a key range in key order.
//!
//! A key in conflict produces one record for each live sibling. The JSON formats store each
//! sibling's index, so that an import can restore the siblings. TSV and CSV cannot represent
//! siblings.
//!
//! The `Debug` form of the export `Format` is stored in resume files, which must keep working
//! across releases. Do not rename its variants.

use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use indicatif::ProgressBar;
use meridian_client::{DEFAULT_KEYSPACE, Entry, ScanQuery};
use serde_json::json;

use super::records::{Record, head, tail, write};
use super::resume::{ExportProgress, Place, ResumeFile};
use super::source::{Doubts, END_OF_EXPORT};
use super::target::{Target, part_of};
use crate::app::{App, Session};
use crate::args::{ExportArgs, Format};
use crate::exit::{Done, Failure, Outcome};
use crate::human;

const PAGE_KEYS: u32 = 1000;
const SAVE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(app: &mut App<'_>, args: ExportArgs) -> Outcome {
    let format = args.format.or_else(|| super::format_of(&args.file));
    let format = format.unwrap_or(Format::Jsonl);
    refuse_packed(&args.file)?;
    let session = Session::of(&app.settings)?;
    let read = app.read_options(args.range.level, &session)?;
    let mut query = ScanQuery {
        page_size: PAGE_KEYS,
        ..args.range.query(read)
    };
    let keyspace = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
    let keyspace = keyspace.to_owned();
    let client = app.client().await?;
    let range = format!(
        "{format:?} {:?} {:?} {:?}",
        query.prefix, query.from, query.to
    );
    let mut progress = ExportProgress {
        place: Place::of(&client, &keyspace).await?,
        query: range,
        ..ExportProgress::default()
    };
    let resume = ResumeFile::at(args.resume_file.as_deref(), &args.file, ".kv-export");
    if let Some(kept) = earlier(resume.as_ref(), &progress, &args) {
        query.from = after(&kept.last_key)?;
        app.out.hint(&format!(
            "resuming the export after {}",
            human::records(kept.exported)
        ));
        progress = kept;
    }
    let mut scan = client.scan(query);
    // Fetch the first page before opening the output, so that a scan that fails immediately
    // modifies no file.
    let first = scan.next_entries().await?;
    let mut export = Export {
        format,
        doubts: Doubts::new(progress.exported > 0),
        target: Target::open(&args.file, progress.bytes)?,
        resume,
        progress,
        in_conflict: 0,
        expiring: 0,
        maps: 0,
        begun: Instant::now(),
        saved: Instant::now(),
        bar: super::progress_bar(app.out, None),
    };
    if export.progress.exported == 0 {
        export.put(app, head(format))?;
    }
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let mut page = first;
    while let Some(found) = page {
        if let Err(why) = export.add(app, found) {
            return export.stopped(app, why);
        }
        page = tokio::select! {
            page = scan.next_entries() => match page {
                Ok(page) => page,
                Err(error) => return export.stopped(app, error.into()),
            },
            _ = &mut interrupted => return export.stopped(app, Failure::other("the export was interrupted")),
        };
    }
    export.finish(app)
}

/// Loads the saved progress of an interrupted export, if the user requested a resume and the
/// progress matches this export.
fn earlier(
    resume: Option<&ResumeFile>,
    now: &ExportProgress,
    args: &ExportArgs,
) -> Option<ExportProgress> {
    let goes_on = (args.resume || args.resume_file.is_some()) && !args.restart;
    let kept: ExportProgress = resume.filter(|_| goes_on)?.load()?;
    fits(&kept, now, args).then_some(kept)
}

/// Returns whether `saved` belongs to the same export as `current`, and the partial output that it
/// describes still exists.
fn fits(kept: &ExportProgress, now: &ExportProgress, args: &ExportArgs) -> bool {
    let path = args
        .file
        .canonicalize()
        .unwrap_or_else(|_| args.file.clone());
    let written = part_of(&path).and_then(|part| part.metadata().ok());
    let is_there = written.is_some_and(|written| written.len() >= kept.bytes);
    is_there && kept.place == now.place && kept.query == now.query && !kept.last_key.is_empty()
}

/// Rejects a file name with the extension of a compressed format, because exports are not
/// compressed.
fn refuse_packed(file: &Path) -> Result<(), Failure> {
    let packed = ["gz", "zst", "xz", "bz2", "zip"];
    match super::extension(file) {
        Some(last) if packed.contains(&last.as_str()) => Err(Failure::usage(format!(
            "`kv export` does not compress files; to write a gzip file, which `kv import` can read, run `kv export - | gzip > {}`",
            file.display()
        ))),
        Some(_) | None => Ok(()),
    }
}

/// Returns the smallest key that sorts after `last_key`, which is the last exported key in base64.
fn after(last_key: &str) -> Result<Bytes, Failure> {
    let mut key = BASE64.decode(last_key).map_err(|error| {
        Failure::other(format!(
            "the resume file of the export is damaged ({error}); use --restart to \
            export from the beginning"
        ))
    })?;
    key.push(0);
    Ok(key.into())
}

struct Export {
    format: Format,
    /// Determines whether a TSV file needs the `END_OF_EXPORT` marker to be imported unambiguously.
    doubts: Doubts,
    target: Target,
    resume: Option<ResumeFile>,
    progress: ExportProgress,
    in_conflict: u64,
    expiring: u64,
    maps: u64,
    begun: Instant,
    saved: Instant,
    bar: ProgressBar,
}

impl Export {
    fn put(&mut self, app: &mut App<'_>, bytes: &[u8]) -> Result<(), Failure> {
        if matches!(self.target, Target::Output) {
            app.out.bytes(bytes)?;
        }
        let written = self.target.write(bytes);
        written
            .map_err(|error| Failure::other(format!("cannot write the export file: {error}")))?;
        self.progress.bytes += u64::try_from(bytes.len()).unwrap_or(0);
        Ok(())
    }

    fn add(&mut self, app: &mut App<'_>, page: Vec<Entry>) -> Result<(), Failure> {
        let mut lines = Vec::new();
        let mut last_key = None;
        for entry in &page {
            self.in_conflict += u64::from(entry.in_conflict());
            let siblings = u32::try_from(entry.values().count()).unwrap_or(u32::MAX);
            let live = entry.siblings.iter().enumerate();
            let live = live.filter(|(_, sibling)| !sibling.deleted);
            for (sibling, (place, version)) in (1..).zip(live) {
                let expiry = entry.expiry(place);
                self.expiring += u64::from(expiry.is_some());
                self.maps += u64::from(entry.map(place).is_some());
                let record = Record {
                    key: entry.key.clone(),
                    value: version.value.clone(),
                    fields: entry.map(place).map(|map| map.fields.clone()),
                    sibling: (sibling, siblings),
                    expires_at_ms: expiry.map(|expiry| expiry.at_ms),
                };
                let is_first = self.progress.exported == 0;
                write(self.format, &record, is_first, &mut lines).map_err(Failure::Usage)?;
                if self.format == Format::Tsv {
                    self.doubts.add(&record.key, &record.value);
                }
                self.progress.exported += 1;
            }
            last_key = Some(&entry.key);
        }
        self.put(app, &lines)?;
        if let Some(key) = last_key {
            self.progress.last_key = BASE64.encode(key);
        }
        self.bar.set_message(human::records(self.progress.exported));
        self.bar.tick();
        if self.saved.elapsed() >= SAVE_INTERVAL {
            self.save()?;
        }
        Ok(())
    }

    /// Syncs the partial output to disk and then saves the progress, so that the resume file never
    /// refers to data that is not durable. Returns whether the export can be resumed.
    fn save(&mut self) -> Result<bool, Failure> {
        self.saved = Instant::now();
        let Some(resume) = &self.resume else {
            return Ok(false);
        };
        let is_kept = self.target.keep()?;
        if is_kept {
            resume.save(&self.progress)?;
        }
        Ok(is_kept)
    }

    fn stopped(mut self, app: &mut App<'_>, why: Failure) -> Outcome {
        self.bar.finish_and_clear();
        let may_go_on = !matches!(why, Failure::Usage(_)) && self.progress.exported > 0;
        if may_go_on && self.save().unwrap_or(false) {
            app.out
                .hint("the export is incomplete and the output file is unchanged; run the same command with --resume to continue");
        } else {
            self.target.give_up();
            if let Some(resume) = &self.resume {
                resume.remove();
            }
        }
        Err(why)
    }

    fn finish(mut self, app: &mut App<'_>) -> Outcome {
        self.bar.finish_and_clear();
        self.put(app, tail(self.format))?;
        if self.format == Format::Tsv && self.doubts.any() {
            self.put(app, &[END_OF_EXPORT])?;
        }
        let is_output = matches!(self.target, Target::Output | Target::Stream(_));
        self.target
            .finish()
            .map_err(|error| Failure::other(format!("cannot write the export file: {error}")))?;
        if let Some(resume) = &self.resume {
            resume.remove();
        }
        let exported = self.progress.exported;
        let seconds = self.begun.elapsed().as_secs_f64();
        let keys = self.in_conflict;
        for hint in lost(self.format, keys, self.expiring, self.maps) {
            app.out.hint(&hint);
        }
        if is_output {
            app.out
                .hint(&format!("exported {}", human::records(exported)));
        } else if app.out.json {
            app.out.object(&json!({
                "exported": exported,
                "conflicts": keys,
                "expiring": self.expiring,
                "seconds": seconds,
            }))?;
        } else {
            app.out.line(&format!(
                "exported {} in {seconds:.1} s",
                human::records(exported)
            ))?;
        }
        Ok(Done::AsAsked)
    }
}

/// Returns hints about the information that `format` cannot preserve, given the numbers of keys in
/// conflict, records with a TTL, and maps.
fn lost(format: Format, conflicts: u64, expiring: u64, maps: u64) -> Vec<String> {
    let is_whole = matches!(format, Format::Jsonl | Format::Json);
    let mut hints = Vec::new();
    if conflicts > 0 {
        let lost = if is_whole {
            ""
        } else {
            "; importing this file keeps the last value of each key and drops the others \
             (use --format jsonl to preserve all conflicting values)"
        };
        hints.push(format!(
            "{} conflicting values (siblings), and each value was exported as a separate record{lost}",
            human::counted(conflicts, "key has", "keys have")
        ));
    }
    if expiring > 0 && !is_whole {
        hints.push(format!(
            "{} TTL and will not expire if this file is imported; use \
             --format jsonl to preserve TTLs",
            human::counted(
                expiring,
                "record was exported without its",
                "records were exported without their"
            )
        ));
    }
    if maps > 0 && !is_whole {
        hints.push(format!(
            "{} (like Redis hashes), but this export format stores maps as text, so importing the file will \
             create plain strings; use --format jsonl to preserve maps",
            human::counted(maps, "record is a map", "records are maps")
        ));
    }
    hints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_say_how_many_records_lose_what_and_json_loses_nothing() {
        assert!(lost(Format::Tsv, 0, 0, 4)[0].starts_with("4 records are maps"));
        let told = lost(Format::Csv, 2, 3, 0);
        assert!(told[0].starts_with("2 keys") && told[0].contains("keeps the last"));
        assert!(told[1].starts_with("3 records were exported without their TTL"));
        assert_eq!(lost(Format::Jsonl, 0, 3, 0), [""; 0]);
        assert!(!lost(Format::Json, 2, 3, 0)[0].contains("keeps the last"));
    }
}
