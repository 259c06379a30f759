//! `kv backup create --every`, which repeats a backup until a signal arrives.

use std::time::Duration;

use tokio::time::Instant;

use super::create_one;
use crate::app::App;
use crate::args::BackupCreateArgs;
use crate::commands::signals::SignalListener;
use crate::exit::{CommandResult, Failure};
use crate::human_format;

/// Exit codes from this one on mean that a signal has ended the command.
const SIGNAL_CODE_MIN: u8 = 128;

/// Starts a backup every `interval`, or as soon as the previous one has ended if that takes longer.
///
/// If the first backup is not created, the cause is probably in the command line, and the command
/// ends. Later failures are printed, because the next backup may succeed.
pub(super) async fn repeat(
    app: &mut App<'_>,
    args: &BackupCreateArgs,
    interval: Duration,
    signals: &mut SignalListener,
) -> CommandResult {
    let mut is_first = true;
    loop {
        let started = Instant::now();
        match create_one(app, args, signals).await {
            Err(failure) if failure.code() >= SIGNAL_CODE_MIN || failure.is_broken_pipe() => {
                return Err(failure);
            }
            // A partial backup has been created, and has reported what it lacks.
            Ok(_) | Err(Failure::Reported(_)) => {}
            Err(failure) if is_first => return Err(failure),
            Err(failure) => app.out.failure(&failure),
        }
        is_first = false;
        if started.elapsed() > interval {
            let elapsed = human_format::age(started.elapsed());
            app.out.note(&format!("note: the backup took {elapsed}, which is longer than --every, so the next one starts now"));
        }
        tokio::select! {
            () = tokio::time::sleep(interval.saturating_sub(started.elapsed())) => {}
            signal = signals.next() => return Err(Failure::signalled(signal)),
        }
    }
}
