//! The question before what cannot be undone.
//!
//! Somebody at a terminal is told what will be lost, and asked. A script has said it by its line.

use std::io::{BufRead as _, IsTerminal as _, stderr, stdin};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Client, ReadLevel, ReadOptions, ScanQuery};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{getpgrp, getpid};

use crate::app::App;
use crate::args::AskArgs;
use crate::exit::Failure;
use crate::human;

/// So many keys are counted for a question.
const COUNTED_MAX: u32 = 1000;

/// A question is worth no longer wait.
const COUNT_TIME_MAX: Duration = Duration::from_secs(1);

/// How long input is awaited before it is looked whether anybody still wants it.
const LOOK: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// Whether somebody has typed the command, reads the question and can answer it. A shell gives each line that is typed a process group of
/// its own; what a script runs belongs to the group of the script.
pub(crate) fn is_somebody_there() -> bool {
    stdin().is_terminal() && stderr().is_terminal() && getpgrp() == getpid()
}

/// Whether somebody is to be asked.
pub(super) fn is_due(app: &App<'_>, args: AskArgs) -> bool {
    !args.yes && !app.is_scripted && is_somebody_there()
}

/// Asks whether that is to be.
pub(super) async fn agree(app: &mut App<'_>, what: &str) -> Result<(), Failure> {
    app.out.note(&format!("{what}. Continue? [y/N]"));
    if matches!(answer().await?.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    Err(Failure::other(
        "canceled at the prompt: nothing was changed",
    ))
}

/// The next line. Who interrupts the question waits for none: what is typed then is for the prompt that follows.
async fn answer() -> Result<String, Failure> {
    let waiting = Arc::new(());
    let is_awaited = Arc::downgrade(&waiting);
    let reading = tokio::task::spawn_blocking(move || {
        let mut line = String::new();
        while is_awaited.strong_count() > 0 {
            let input = stdin();
            let mut ready = [PollFd::new(&input, PollFlags::IN)];
            if poll(&mut ready, Some(&LOOK)).is_ok_and(|ready| ready > 0) {
                input.lock().read_line(&mut line)?;
                break;
            }
        }
        std::io::Result::Ok(line)
    });
    let read = reading.await;
    drop(waiting);
    Ok(read.map_err(|error| Failure::other(error.to_string()))??)
}

/// How many keys begin so, as far as that is soon known.
pub(super) async fn count(client: &Client, prefix: Bytes) -> String {
    let mut scan = client.scan(ScanQuery {
        prefix,
        keys_only: true,
        page_size: COUNTED_MAX,
        read: ReadOptions {
            level: ReadLevel::Eventual,
            ..ReadOptions::default()
        },
        ..ScanQuery::default()
    });
    let counting = async {
        let mut found = 0;
        while let Some(page) = scan.next_page().await.ok()? {
            found += page.entries.len();
            if found > usize::try_from(COUNTED_MAX).unwrap_or(usize::MAX) {
                return Some(format!("more than {COUNTED_MAX} keys"));
            }
        }
        Some(human::keys(found))
    };
    let counted = tokio::time::timeout(COUNT_TIME_MAX, counting).await;
    let counted = counted.ok().flatten();
    counted.unwrap_or_else(|| "an unknown number of keys".to_owned())
}
