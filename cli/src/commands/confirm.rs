//! Confirmation prompts for operations that cannot be undone.
//!
//! A user at a terminal is shown which data will be lost and must confirm. Scripts are not
//! prompted: the command line itself counts as confirmation.

use std::io::{BufRead as _, IsTerminal as _, stderr, stdin};
use std::sync::Arc;
use std::time::Duration;

use az::SaturatingAs;
use bytes::Bytes;
use meridian_client::{Client, ReadLevel, ReadOptions, ScanQuery};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{getpgrp, getpid};

use crate::app::App;
use crate::args::ConfirmArgs;
use crate::exit::Failure;
use crate::human_format;

/// Maximum number of keys to count when a confirmation prompt states how many keys a command would
/// delete.
const COUNT_KEYS_MAX: u32 = 1000;

/// Maximum time to delay a prompt in order to count keys.
const COUNT_TIME_MAX: Duration = Duration::from_secs(1);

/// How long to wait for input before checking whether the prompt has been cancelled.
const INPUT_POLL_TIMEOUT: Timespec = Timespec {
    tv_sec: 0,
    tv_nsec: 100_000_000,
};

/// Returns whether a user typed the command at a terminal, and can therefore see a prompt and
/// respond to it.
///
/// A shell runs each typed command line in its own process group, whereas a command that a script
/// runs belongs to the script's group.
pub(crate) fn is_interactive() -> bool {
    stdin().is_terminal() && stderr().is_terminal() && getpgrp() == getpid()
}

/// Returns whether the command should prompt for confirmation.
pub(super) fn should_prompt(app: &App<'_>, args: ConfirmArgs) -> bool {
    !args.yes && !app.is_scripted && is_interactive()
}

/// Prints `warning` and prompts for confirmation. Returns an error unless the user confirms.
pub(crate) async fn prompt(app: &mut App<'_>, warning: &str) -> Result<(), Failure> {
    app.out.note(&format!("{warning}. Continue? [y/N]"));
    if matches!(read_reply().await?.trim(), "y" | "Y" | "yes") {
        return Ok(());
    }
    Err(Failure::other(
        "canceled at the prompt: nothing was changed",
    ))
}

/// Reads one line from standard input.
///
/// If the prompt is interrupted, which drops this future, the read stops too. Input typed
/// afterwards is then left for the next prompt.
async fn read_reply() -> Result<String, Failure> {
    let waiting = Arc::new(());
    let is_awaited = Arc::downgrade(&waiting);
    let reading = tokio::task::spawn_blocking(move || {
        let mut line = String::new();
        while is_awaited.strong_count() > 0 {
            let input = stdin();
            let mut ready = [PollFd::new(&input, PollFlags::IN)];
            if poll(&mut ready, Some(&INPUT_POLL_TIMEOUT)).is_ok_and(|ready| ready > 0) {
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

/// Returns the number of keys with `prefix` as text for a prompt. The text gives a lower bound or
/// "unknown" if the keys cannot be counted quickly.
pub(super) async fn describe_key_count(client: &Client, prefix: Bytes) -> String {
    let mut scan = client.scan(ScanQuery {
        prefix,
        keys_only: true,
        page_size: COUNT_KEYS_MAX,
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
            if found > COUNT_KEYS_MAX.saturating_as::<usize>() {
                return Some(format!("more than {COUNT_KEYS_MAX} keys"));
            }
        }
        Some(human_format::keys(found))
    };
    let counted = tokio::time::timeout(COUNT_TIME_MAX, counting).await;
    let counted = counted.ok().flatten();
    counted.unwrap_or_else(|| "an unknown number of keys".to_owned())
}
