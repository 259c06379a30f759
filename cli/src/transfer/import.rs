//! The `kv import` command, for a file or for a running Redis.

use std::collections::BTreeSet;

use meridian_client::DEFAULT_KEYSPACE;
use serde_json::Map;

use super::create::FirstImport;
use super::import_run::{ImportFeed, ImportRun, ProgressStore};
use super::import_stats::ImportUnit;
use super::resume::{ImportIdentity, ImportProgress, KeyspaceIdentity, ResumeFile};
use super::source::ImportSource;
use super::{create_hint, format_prompt, import_preview, redis};
use crate::app::App;
use crate::args::{CreationArgs, ImportArgs, RedisSourceArgs};
use crate::exit::{CommandResult, Failure};
use crate::human_format;

pub(crate) async fn run(app: &mut App<'_>, args: ImportArgs) -> CommandResult {
    check_creation_options(&args)?;
    if let Some(url) = redis::as_url(&args.file) {
        return Box::pin(redis::import(app, &args, url)).await;
    }
    redis::reject_bare_address(&args.file)?;
    redis::reject_data_file(app, &args)?;
    if args.redis != RedisSourceArgs::default() {
        return Err(Failure::usage(
            "--verify, --verify-only, --allow-skipped, --this-node-only and the --redis options apply only to an import from redis://HOST:PORT/DB",
        ));
    }

    let first_import = if args.creation.create && !args.preview {
        Some(Box::pin(FirstImport::prepare(app, &args)).await?)
    } else {
        None
    };
    let (source, args) = format_prompt::open_source(app, args).await?;
    for warning in source
        .unused_option_warnings(&args.parsing)
        .into_iter()
        .chain(source.null_warning())
    {
        app.out.hint(&warning);
    }
    if args.preview {
        return import_preview::print_full(app, &source);
    }
    import_preview::print_intro(app, &source);
    if let Some(first_import) = first_import {
        return Box::pin(first_import.run(app, &args, source)).await;
    }

    let client = app.client().await?;
    let keyspace = app.settings.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
    let destination = KeyspaceIdentity::fetch(&client, keyspace).await?;
    Box::pin(create_hint::print(
        app.out,
        &client,
        keyspace,
        &source.findings,
    ))
    .await;
    let mut import = ImportRun::new(client, &args, file_feed(app, &args, source, destination)?);
    let end = import.transfer(app.out).await?;
    import.report(app.out, end, Map::new())
}

fn check_creation_options(args: &ImportArgs) -> Result<(), Failure> {
    let message = if !args.creation.create && args.creation != CreationArgs::default() {
        "--sort-dir and the options of a new keyspace, such as --mode and --shards, apply only with --create; to change an existing \
         keyspace, use `kv keyspace alter`"
    } else if args.creation.create && redis::as_url(&args.file).is_some() {
        "--create applies only to a file; to copy a running Redis, run `kv keyspace create` and import without --create"
    } else if args.creation.create && args.if_absent {
        "--create keeps the last record of each key, and --if-absent the first; omit --if-absent, or run `kv keyspace create` and \
         import without --create"
    } else {
        return Ok(());
    };
    Err(Failure::usage(message))
}

fn file_feed(
    app: &mut App<'_>,
    args: &ImportArgs,
    source: ImportSource,
    destination: KeyspaceIdentity,
) -> Result<ImportFeed, Failure> {
    let input = ImportIdentity::new(args, &source, destination);
    let resume = ResumeFile::locate(args.resume_file.as_deref(), &args.file, ".kv-import");
    let saved = resume.as_ref().filter(|_| !args.restart);
    let saved: Option<ImportProgress> = saved.and_then(ResumeFile::load);
    if saved
        .as_ref()
        .is_some_and(|saved| saved.last > 0 && saved.input != input)
    {
        app.out.hint(
            "warning: starting from the beginning, because the saved progress is of another input, other options, another \
             keyspace or an earlier release. The keys that the earlier run stored are not removed",
        );
    }

    let prior_progress = saved
        .filter(|saved| saved.input == input)
        .unwrap_or_default();
    let position = source.format.position_unit();
    if prior_progress.last > 0 {
        let (last, left) = (prior_progress.last, prior_progress.left.len());
        app.out.hint(&format!(
            "note: resuming the import after {position} {last} of the input; also retrying {} not confirmed as imported",
            human_format::pluralize(left, "earlier record that was", "earlier records that were")
        ));
    }
    let is_usable =
        |resume: &ResumeFile| args.resume_file.is_some() || resume.save(&prior_progress).is_ok();
    let resume = resume.filter(is_usable);
    Ok(ImportFeed {
        entries: source.entries()?,
        unit: ImportUnit::Record { position },
        bar: super::progress_bar(app.out, (input.bytes > 0).then_some(input.bytes)),
        resume: resume
            .map(|file| -> Box<dyn ProgressStore> { Box::new(FileProgress { file, input }) }),
        prior_progress,
    })
}

struct FileProgress {
    file: ResumeFile,
    input: ImportIdentity,
}

impl ProgressStore for FileProgress {
    fn save(&self, last: u64, unfinished: &BTreeSet<u64>, imported: u64) -> Result<(), Failure> {
        self.file.save(&ImportProgress {
            input: self.input.clone(),
            last,
            left: unfinished.clone(),
            imported,
        })
    }

    fn remove(&self) {
        self.file.remove();
    }
}
