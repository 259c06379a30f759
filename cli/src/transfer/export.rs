//! The `kv export` command, which writes all records of a key range in key order.
//!
//! A key in conflict produces one record for each live sibling. The JSON formats store each
//! sibling's index, so that an import can restore the siblings. TSV and CSV cannot represent
//! siblings.
//!
//! The `Debug` form of `ExportFormat` is stored in resume files, which must keep working across
//! releases. Do not rename its variants.

use std::io::IsTerminal as _;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use indicatif::ProgressBar;
use meridian_client::{Client, DEFAULT_KEYSPACE, Entry, ReadOptions, ScanQuery};
use serde_json::json;

use super::export_destination::{ExportDestination, part_file_path};
use super::live_records::{PAGE_KEYS, read_part, records_of};
use super::records::{Record, file_footer, file_header, write_record};
use super::resume::{ExportProgress, KeyspaceIdentity, ResumeFile, is_stream};
use super::source::{AmbiguityDetector, END_OF_EXPORT};
use super::table_hazards::TableHazards;
use crate::app::{App, CommandSession};
use crate::args::{ExportArgs, ExportFormat};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::human_format;
use crate::output_streams::escape_controls;

const SAVE_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) async fn run(app: &mut App<'_>, args: ExportArgs) -> CommandResult {
    let format = args.format.or_else(|| super::export_format_for(&args.file));
    let format = format.unwrap_or(ExportFormat::Jsonl);
    reject_compressed_name(&args.file)?;
    if wants_resume(&args) && is_stream(&args.file) {
        app.out.hint("warning: an export to standard output or a pipe cannot be resumed; omit --resume and --resume-file");
    }
    let session = CommandSession::from_settings(&app.settings)?;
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
        place: KeyspaceIdentity::fetch(&client, &keyspace).await?,
        query: range,
        level: Some(format!("{:?}", query.read.level)),
        ..ExportProgress::default()
    };
    let resume = ResumeFile::locate(args.resume_file.as_deref(), &args.file, ".kv-export");
    if let Some(saved) = load_progress(resume.as_ref(), &progress, &args) {
        query.from = key_after(&saved.last_key)?;
        app.out.hint(&format!(
            "note: resuming the export after {}",
            human_format::records(saved.exported)
        ));
        progress = saved;
    } else if args.resume
        || resume
            .as_ref()
            .is_some_and(|file| wants_resume(&args) && file.exists())
    {
        app.out.hint("note: starting from the beginning, because no progress is saved for an export with these options");
    }
    let read = query.read.clone();
    let mut scan = client.scan(query).with_large_maps(true);
    // Fetch the first page before opening the output, so that a scan that fails immediately
    // modifies no file.
    let first = scan.next_entries().await?;
    let mut export = ExportRun {
        client,
        read,
        format,
        hazards: TableHazards::new(format, &args),
        ambiguity: AmbiguityDetector::new(progress.exported > 0),
        target: ExportDestination::open(&args.file, progress.bytes)?,
        resume,
        progress,
        started_at: Instant::now(),
        saved_at: Instant::now(),
        bar: super::progress_bar(app.out, None),
    };
    if export.progress.exported == 0 {
        // Any saved progress describes the partial file that has just been emptied.
        export.resume.iter().for_each(ResumeFile::remove);
        export.write_bytes(app, file_header(format))?;
    }
    let written = tokio::select! {
        written = export.write_pages(app, first, &mut scan) => written,
        _ = tokio::signal::ctrl_c() => Err(Failure::other("the export was interrupted")),
    };
    if let Err(failure) = written {
        return export.abort(app, failure);
    }
    export.finish(app)
}

/// Loads the saved progress of an interrupted export, if the user requested a resume and the
/// progress matches this export.
fn load_progress(
    resume: Option<&ResumeFile>,
    current: &ExportProgress,
    args: &ExportArgs,
) -> Option<ExportProgress> {
    let saved: ExportProgress = resume.filter(|_| wants_resume(args))?.load()?;
    can_resume(&saved, current, args).then_some(saved)
}

const fn wants_resume(args: &ExportArgs) -> bool {
    (args.resume || args.resume_file.is_some()) && !args.restart
}

/// Returns whether `saved` belongs to the same export as `current`, and the partial output that it
/// describes still exists.
fn can_resume(saved: &ExportProgress, current: &ExportProgress, args: &ExportArgs) -> bool {
    let path = args
        .file
        .canonicalize()
        .unwrap_or_else(|_| args.file.clone());
    let written = part_file_path(&path).and_then(|part| part.metadata().ok());
    let output_exists = written.is_some_and(|written| written.len() >= saved.bytes);
    output_exists
        && saved.place == current.place
        && saved.query == current.query
        && (saved.level.is_none() || saved.level == current.level)
        && !saved.last_key.is_empty()
}

/// Rejects a file name with the extension of a compressed format, because exports are not
/// compressed.
fn reject_compressed_name(file: &Path) -> Result<(), Failure> {
    let compressed = ["gz", "zst", "xz", "bz2", "zip"];
    match super::extension(file) {
        Some(extension) if compressed.contains(&extension.as_str()) => {
            Err(Failure::usage(format!(
                "`kv export` does not compress files; to write a gzip file, which `kv import` can read, run `kv export - | gzip > {}`",
                file.display()
            )))
        }
        Some(_) | None => Ok(()),
    }
}

/// Returns the smallest key that sorts after `last_key`, which is the last exported key in base64.
fn key_after(last_key: &str) -> Result<Bytes, Failure> {
    let mut key = BASE64.decode(last_key).map_err(|error| {
        Failure::other(format!(
            "the resume file of the export is damaged ({error}); use --restart to \
            export from the beginning"
        ))
    })?;
    key.push(0);
    Ok(key.into())
}

struct ExportRun {
    client: Client,
    read: ReadOptions,
    format: ExportFormat,
    hazards: TableHazards,
    /// Determines whether a TSV file could be misread on import. If so, the export appends
    /// `END_OF_EXPORT`, a byte that identifies the file as written by `kv export`.
    ambiguity: AmbiguityDetector,
    target: ExportDestination,
    resume: Option<ResumeFile>,
    progress: ExportProgress,
    started_at: Instant,
    saved_at: Instant,
    bar: ProgressBar,
}

impl ExportRun {
    fn write_bytes(&mut self, app: &mut App<'_>, bytes: &[u8]) -> Result<(), Failure> {
        let is_terminal = match &self.target {
            ExportDestination::Stdout => app.out.is_terminal,
            ExportDestination::Stream(device) => device.is_terminal(),
            ExportDestination::PartFile { .. } | ExportDestination::TempFile { .. } => false,
        };
        let is_json = matches!(self.format, ExportFormat::Jsonl | ExportFormat::Json);
        let escaped = is_terminal
            .then(|| escape_controls(&String::from_utf8_lossy(bytes), is_json).into_owned());
        let bytes = escaped.as_ref().map_or(bytes, String::as_bytes);

        if matches!(self.target, ExportDestination::Stdout) {
            app.out.bytes(bytes)?;
        }
        let written = self.target.write(bytes);
        written
            .map_err(|error| Failure::other(format!("cannot write the export file: {error}")))?;
        self.progress.bytes += u64::try_from(bytes.len()).unwrap_or(0);
        Ok(())
    }

    /// Writes `page` and all later pages of `scan`.
    async fn write_pages(
        &mut self,
        app: &mut App<'_>,
        mut page: Option<Vec<Entry>>,
        scan: &mut meridian_client::Scan,
    ) -> Result<(), Failure> {
        while let Some(entries) = page {
            self.write_page(app, entries).await?;
            page = scan.next_entries().await?;
        }
        Ok(())
    }

    async fn write_page(&mut self, app: &mut App<'_>, page: Vec<Entry>) -> Result<(), Failure> {
        let mut lines = Vec::new();
        let mut last_key = None;
        for entry in &page {
            self.progress.in_conflict += u64::from(entry.in_conflict());
            for (record, is_large) in records_of(entry) {
                self.progress.expiring += u64::from(record.expires_at_ms.is_some());
                self.progress.maps +=
                    u64::from(record.fields.is_some() || record.members.is_some());
                if is_large {
                    self.flush(app, &std::mem::take(&mut lines), last_key.take())?;
                    self.write_large_map(app, record).await?;
                    continue;
                }
                self.hazards.check(&record).map_err(Failure::Usage)?;
                let is_first = self.progress.exported == 0;
                write_record(self.format, &record, is_first, &mut lines).map_err(Failure::Usage)?;
                if self.format == ExportFormat::Tsv {
                    self.ambiguity.add(&record.key, &record.value);
                }
                self.progress.exported += 1;
            }
            last_key = Some(&entry.key);
        }
        self.flush(app, &lines, last_key)?;
        self.bar
            .set_message(human_format::records(self.progress.exported));
        self.bar.tick();
        if self.saved_at.elapsed() >= SAVE_INTERVAL {
            self.save_progress()?;
        }
        Ok(())
    }

    /// Writes `lines`, which complete the records of the keys up to `last_key`.
    fn flush(
        &mut self,
        app: &mut App<'_>,
        lines: &[u8],
        last_key: Option<&Bytes>,
    ) -> Result<(), Failure> {
        self.write_bytes(app, lines)?;
        if let Some(key) = last_key {
            self.progress.last_key = BASE64.encode(key);
        }
        Ok(())
    }

    /// Writes a collection that is too large for one record, as numbered parts of `record`. A resumed export
    /// starts with its first part again, which an import applies as an overwrite.
    async fn write_large_map(
        &mut self,
        app: &mut App<'_>,
        mut record: Record,
    ) -> Result<(), Failure> {
        if !matches!(self.format, ExportFormat::Jsonl | ExportFormat::Json) {
            let key = human_format::escaped(&record.key);
            return Err(Failure::usage(format!(
                "key {key} is a collection that is too large for one line of this format; use --format jsonl"
            )));
        }
        let mut from = Some(Bytes::new());
        while let Some(first) = from {
            let has_content;
            (has_content, from) = read_part(&self.client, &self.read, &mut record, first).await?;
            if has_content {
                record.part += 1;
                let mut line = Vec::new();
                write_record(self.format, &record, self.progress.exported == 0, &mut line)
                    .map_err(Failure::Usage)?;
                self.write_bytes(app, &line)?;
                self.progress.exported += 1;
            }
        }
        Ok(())
    }

    /// Syncs the partial output to disk and then saves the progress, so that the resume file never
    /// refers to data that is not durable. Returns whether the export can be resumed.
    fn save_progress(&mut self) -> Result<bool, Failure> {
        self.saved_at = Instant::now();
        let Some(resume) = &self.resume else {
            return Ok(false);
        };
        let is_resumable = self.target.sync_for_resume()?;
        if is_resumable {
            resume.save(&self.progress)?;
        }
        Ok(is_resumable)
    }

    fn abort(mut self, app: &mut App<'_>, failure: Failure) -> CommandResult {
        self.bar.finish_and_clear();
        let is_resumable = !matches!(failure, Failure::Usage(_)) && self.progress.exported > 0;
        if is_resumable && self.save_progress().unwrap_or(false) {
            app.out
                .hint("note: the export is incomplete and the output file is unchanged; run the same command with --resume to continue");
        } else {
            self.target.discard();
            if let Some(resume) = &self.resume {
                resume.remove();
            }
        }
        Err(failure)
    }

    fn finish(mut self, app: &mut App<'_>) -> CommandResult {
        self.bar.finish_and_clear();
        self.write_bytes(app, file_footer(self.format))?;
        if self.format == ExportFormat::Tsv && self.ambiguity.is_ambiguous() {
            self.write_bytes(app, &[END_OF_EXPORT])?;
        }
        let is_streamed = matches!(
            self.target,
            ExportDestination::Stdout | ExportDestination::Stream(_)
        );
        self.target
            .finish()
            .map_err(|error| Failure::other(format!("cannot write the export file: {error}")))?;
        if let Some(resume) = &self.resume {
            resume.remove();
        }
        let exported = self.progress.exported;
        let seconds = self.started_at.elapsed().as_secs_f64();
        let keys = self.progress.in_conflict;
        for hint in data_loss_hints(
            self.format,
            keys,
            self.progress.expiring,
            self.progress.maps,
        ) {
            app.out.hint(&format!("warning: {hint}"));
        }
        if is_streamed {
            app.out
                .hint(&format!("exported {}", human_format::records(exported)));
        } else if app.out.json {
            app.out.object(&json!({
                "exported": exported,
                "conflicts": keys,
                "expiring": self.progress.expiring,
                "seconds": seconds,
            }))?;
        } else {
            app.out.line(&format!(
                "exported {} in {seconds:.1} s",
                human_format::records(exported)
            ))?;
        }
        Ok(CommandStatus::Success)
    }
}

/// Returns hints about the information that `format` cannot preserve, given the numbers of keys in
/// conflict, records with a TTL, and maps.
fn data_loss_hints(format: ExportFormat, conflicts: u64, expiring: u64, maps: u64) -> Vec<String> {
    let is_lossless = matches!(format, ExportFormat::Jsonl | ExportFormat::Json);
    let mut hints = Vec::new();
    if conflicts > 0 {
        let warning = if is_lossless {
            ""
        } else {
            "; importing this file keeps the last value of each key and drops the others \
             (use --format jsonl to preserve all conflicting values)"
        };
        hints.push(format!(
            "{} conflicting values, and each value was exported as a separate record{warning}",
            human_format::pluralize(conflicts, "key has", "keys have")
        ));
    }
    if expiring > 0 && !is_lossless {
        hints.push(format!(
            "{} TTL and will not expire if this file is imported; use \
             --format jsonl to preserve TTLs",
            human_format::pluralize(
                expiring,
                "record was exported without its",
                "records were exported without their"
            )
        ));
    }
    if maps > 0 && !is_lossless {
        hints.push(format!(
            "{} (like Redis hashes) or other collections, but this export format stores them as text, so importing the file will \
             create plain strings; use --format jsonl to preserve them",
            human_format::pluralize(maps, "record is a map", "records are maps")
        ));
    }
    hints
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_report_data_loss_for_tsv_and_csv_but_not_for_json() {
        assert!(data_loss_hints(ExportFormat::Tsv, 0, 0, 4)[0].starts_with("4 records are maps"));
        let hints = data_loss_hints(ExportFormat::Csv, 2, 3, 0);
        assert!(hints[0].starts_with("2 keys") && hints[0].contains("keeps the last"));
        assert!(hints[1].starts_with("3 records were exported without their TTL"));
        assert_eq!(data_loss_hints(ExportFormat::Jsonl, 0, 3, 0), [""; 0]);
        assert!(!data_loss_hints(ExportFormat::Json, 2, 3, 0)[0].contains("keeps the last"));
    }
}
