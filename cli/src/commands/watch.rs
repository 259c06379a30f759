//! `kv watch`: prints changes to keys as they happen.

use std::time::Duration;

use meridian_client::{
    Error, ErrorKind, Revision, Watch, WatchBatch, WatchEvent, WatchKeys, WatchQuery,
};
use serde_json::json;
use tokio::time::sleep;

use super::reader;
use super::signals::Signals;
use crate::app::{App, bytes_of, key_of};
use crate::args::WatchArgs;
use crate::exit::{Done, Failure, Outcome};
use crate::out::Out;
use crate::{human, json as shapes};

/// Delay between attempts to reconnect to an unavailable zone.
const PAUSE: Duration = Duration::from_secs(1);

/// Prints changes until the `--limit` is reached, a termination signal arrives, or standard output
/// is closed. In every case, finishes by printing the revision from which the watch can resume.
pub(crate) async fn run(app: &mut App<'_>, args: WatchArgs) -> Outcome {
    let mut signals = Signals::listen()?;
    let query = query(&args)?;
    let revision = query.from.clone();
    if revision.is_empty() && args.from.is_some() {
        app.out
            .hint("note: --from was given an empty string instead of a revision, so the watch starts with the next change");
    }
    let client = tokio::select! {
        client = app.client() => client?,
        _enough = signals.next() => {
            tell(app.out, &revision);
            return Ok(Done::AsAsked);
        }
    };
    let mut showing = Showing {
        watch: client.watch(query),
        left: args.limit.unwrap_or(u64::MAX),
        revision,
        has_begun: false,
        is_waiting: false,
    };
    let outcome = showing.follow(app.out, &mut signals).await;
    tell(app.out, &showing.revision);
    outcome
}

/// Prints the revision from which the watch can resume.
fn tell(out: &mut Out, revision: &Revision) {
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

struct Showing {
    watch: Watch,
    /// Number of changes that may still be printed.
    left: u64,
    /// The revision to resume from. It covers exactly the changes that have been printed.
    revision: Revision,
    has_begun: bool,
    /// Whether the zone is unavailable and a note about the interruption has been printed.
    is_waiting: bool,
}

impl Showing {
    async fn follow(&mut self, out: &mut Out, signals: &mut Signals) -> Outcome {
        while self.left > 0 {
            let batch = tokio::select! {
                batch = next(&mut self.watch, self.is_waiting) => batch,
                _enough = signals.next() => return Ok(Done::AsAsked),
                () = reader::left() => return Ok(Done::AsAsked),
            };
            match batch {
                Ok(batch) => self.show(out, &batch)?,
                // Keep retrying: a node may be restarting, or a link may be down temporarily.
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    if !std::mem::replace(&mut self.is_waiting, true) {
                        out.hint(&format!(
                            "the watch is interrupted and will keep retrying: {}",
                            human::error(&error)
                        ));
                    }
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(Done::AsAsked)
    }

    fn show(&mut self, out: &mut Out, batch: &WatchBatch) -> std::io::Result<()> {
        self.is_waiting = false;
        let mut lines = String::new();
        if !std::mem::replace(&mut self.has_begun, true) && out.json {
            let revision = batch.revision.to_string();
            lines = format!("{}\n", json!({"watching": true, "revision": revision}));
        }
        let most = usize::try_from(self.left).unwrap_or(usize::MAX);
        let (shown, rest) = batch.events.split_at(batch.events.len().min(most));
        for event in shown {
            lines.push_str(&line(event, out));
            lines.push('\n');
        }
        if !lines.is_empty() {
            out.bytes(lines.as_bytes())?;
        }
        let last = shown.last().filter(|_| !rest.is_empty());
        let revision = last.map_or(&batch.revision, |last| &last.revision);
        self.revision.clone_from(revision);
        self.left -= u64::try_from(shown.len()).unwrap_or(self.left);
        Ok(())
    }
}

/// Waits for the next batch of changes. After a failure, first waits for `RETRY_DELAY`.
async fn next(watch: &mut Watch, after_failure: bool) -> Result<WatchBatch, Error> {
    if after_failure {
        sleep(PAUSE).await;
    }
    watch.next_batch().await
}

fn query(args: &WatchArgs) -> Result<WatchQuery, Failure> {
    let keys = match (&args.key, &args.prefix) {
        (Some(key), _) => WatchKeys::Key(key_of(key, args.key_base64)?),
        (None, Some(prefix)) => WatchKeys::Prefix(bytes_of(prefix)),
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

fn line(event: &WatchEvent, out: &Out) -> String {
    if out.json {
        shapes::event(event).to_string()
    } else {
        human::event(event, !out.is_terminal)
    }
}
