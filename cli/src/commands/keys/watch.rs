//! `kv watch`: prints changes to keys as they happen.

use std::time::{Duration, Instant};

use az::SaturatingAs;
use meridian_client::{
    ChangeBatch, Error, ErrorKind, KeyChange, Revision, Watch, WatchKeys, WatchQuery,
};
use serde_json::json;
use tokio::time::sleep;

use crate::app::{App, arg_bytes, parse_key};
use crate::args::WatchArgs;
use crate::commands::broken_pipe;
use crate::commands::signals::SignalListener;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::output_streams::OutputStreams;
use crate::{human_format, json};

/// Delay between attempts to reconnect to an unavailable zone.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Prints changes until the `--limit` is reached, a termination signal arrives, or standard output
/// is closed. In every case, finishes by printing the revision from which the watch can resume.
pub(crate) async fn run(app: &mut App<'_>, args: WatchArgs) -> CommandResult {
    let mut signals = SignalListener::listen()?;
    let query = build_query(&args)?;
    let revision = query.from.clone();
    if revision.is_empty() && args.from.is_some() {
        app.out
            .hint("note: --from was given an empty string instead of a revision, so the watch starts with the next change");
    }
    let client = tokio::select! {
        client = app.client() => client?,
        _signal = signals.next() => {
            print_resume_point(app.out, &revision);
            return Ok(CommandStatus::Success);
        }
    };
    let mut printer = WatchPrinter {
        watch: client.watch(query).with_states(args.states),
        revision_interval: args.revision_interval,
        revision_printed_at: None,
        remaining: args.limit.unwrap_or(u64::MAX),
        revision,
        has_started: false,
        is_interrupted: false,
    };
    let outcome = printer.follow(app.out, &mut signals).await;
    print_resume_point(app.out, &printer.revision);
    outcome
}

/// Prints the revision from which a later `kv watch --from` can resume.
fn print_resume_point(out: &mut OutputStreams, revision: &Revision) {
    if out.json {
        out.note(&json!({"revision": revision.to_string()}).to_string());
    } else if revision.is_empty() {
        out.hint(
            "the watch was never established, so there is no revision to resume from with --from",
        );
    } else {
        out.hint(&format!("to resume this watch, add --from {revision}"));
    }
}

struct WatchPrinter {
    watch: Watch,
    /// Number of changes that may still be printed before `--limit` is reached.
    remaining: u64,
    /// The position in the stream of changes from which a later watch can resume. It covers exactly
    /// the changes that have been printed.
    revision: Revision,
    revision_interval: Duration,
    revision_printed_at: Option<Instant>,
    has_started: bool,
    /// Whether the zone is unavailable and a note about the interruption has been printed.
    is_interrupted: bool,
}

impl WatchPrinter {
    async fn follow(
        &mut self,
        out: &mut OutputStreams,
        signals: &mut SignalListener,
    ) -> CommandResult {
        while self.remaining > 0 {
            let batch = tokio::select! {
                batch = next_batch(&mut self.watch, self.is_interrupted) => batch,
                _signal = signals.next() => return Ok(CommandStatus::Success),
                () = broken_pipe::closed() => return Ok(CommandStatus::Success),
            };
            match batch {
                Ok(batch) => self.print_batch(out, &batch)?,
                // Keep retrying: a node may be restarting, or a link may be down temporarily.
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    if !std::mem::replace(&mut self.is_interrupted, true) {
                        out.hint(&format!(
                            "warning: the watch is interrupted and will keep retrying: {}",
                            human_format::error(&error)
                        ));
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(CommandStatus::Success)
    }

    fn print_batch(&mut self, out: &mut OutputStreams, batch: &ChangeBatch) -> std::io::Result<()> {
        self.is_interrupted = false;
        let mut lines = String::new();
        if !std::mem::replace(&mut self.has_started, true) && out.json {
            let revision = batch.revision.to_string();
            lines = format!("{}\n", json!({"watching": true, "revision": revision}));
        }
        let limit = self.remaining.saturating_as::<usize>();
        let (printed, rest) = batch.changes.split_at(batch.changes.len().min(limit));
        for change in printed {
            let is_due = self
                .revision_printed_at
                .is_none_or(|at| at.elapsed() >= self.revision_interval);
            if is_due {
                self.revision_printed_at = Some(Instant::now());
            }
            lines.push_str(&format_change(change, is_due, out));
            lines.push('\n');
        }
        if !lines.is_empty() {
            out.text(&lines)?;
        }
        let last = printed.last().filter(|_| !rest.is_empty());
        let revision = last.map_or(&batch.revision, |last| &last.event.revision);
        self.revision.clone_from(revision);
        self.remaining -= u64::try_from(printed.len()).unwrap_or(self.remaining);
        Ok(())
    }
}

/// Waits for the next batch of changes. After a failure, first waits for `RETRY_DELAY`.
async fn next_batch(watch: &mut Watch, after_failure: bool) -> Result<ChangeBatch, Error> {
    if after_failure {
        sleep(RETRY_DELAY).await;
    }
    watch.next_changes().await
}

fn build_query(args: &WatchArgs) -> Result<WatchQuery, Failure> {
    let keys = match (&args.key, &args.prefix) {
        (Some(key), _) => WatchKeys::Key(parse_key(key, args.key_base64)?),
        (None, Some(prefix)) => WatchKeys::Prefix(arg_bytes(prefix)),
        (None, None) => {
            return Err(Failure::usage(
                "specify the keys to watch: kv watch KEY, or kv watch --prefix PREFIX",
            ));
        }
    };
    Ok(WatchQuery {
        keys,
        from: args.from.clone().unwrap_or_default(),
    })
}

fn format_change(change: &KeyChange, with_revision: bool, out: &OutputStreams) -> String {
    let revision = with_revision.then(|| change.event.revision.to_string());
    if out.json {
        json::change(change, revision).to_string()
    } else {
        let line = human_format::change(change, !out.is_terminal);
        revision
            .into_iter()
            .fold(line, |line, revision| format!("{line}  {revision}"))
    }
}
