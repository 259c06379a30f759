//! `kv resolve`: replaces exactly the siblings that were read, with the output of a merge command
//! or with one chosen sibling.
//!
//! A sibling that arrives between the read and the write survives, because the write's context does
//! not cover it.

use std::io;
use std::process::Stdio;
use std::slice::Iter;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use meridian_client::{
    Client, Context, Entry, ReadOptions, ScanQuery, Sibling, WriteOptions, Written,
};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::job;
use crate::app::{App, Session, key_of};
use crate::args::ResolveArgs;
use crate::exit::{Done, Failure, Outcome};
use crate::{human, json};

/// Maximum number of failed keys that `kv resolve --all` prints. Further failures are only counted.
const FAILURES_SHOWN_MAX: u64 = 20;

/// How to turn a key's siblings into one value.
#[derive(Clone, Debug)]
enum Way {
    /// Merge the siblings with a shell command.
    Merge { command: String, timeout: Duration },
    /// Keep the sibling with this dot.
    Choose { dot: String },
}

pub(crate) async fn run(app: &mut App<'_>, args: ResolveArgs) -> Outcome {
    let way = match (&args.with, &args.choose) {
        (Some(command), None) => Way::Merge {
            command: command.clone(),
            timeout: args.command_timeout,
        },
        (None, Some(dot)) => Way::Choose { dot: dot.clone() },
        _ => {
            return Err(Failure::usage(
                "specify either --with COMMAND or --choose DOT",
            ));
        }
    };
    match &args.key {
        Some(key) => {
            let key = key_of(key, args.key_base64)?;
            resolve_one(app, key, &way).await
        }
        None => resolve_all(app, &way, usize::from(args.jobs)).await,
    }
}

async fn resolve_one(app: &mut App<'_>, key: Bytes, way: &Way) -> Outcome {
    let session = Session::of(&app.settings)?;
    let options = app.read_options(None, &session)?;
    let client = app.client().await?;
    let versions = client.every_version(key, &options).await?;
    if versions.siblings.is_empty() {
        app.out.hint(&human::versions(&versions));
        return Ok(Done::NotFound);
    }
    if !versions.in_conflict() {
        app.out
            .hint("the key is not in conflict: nothing was changed");
        return Ok(Done::AsAsked);
    }
    let written = resolve(&client, &versions, way).await?;
    session.go_on_with(&written.session)?;
    show(app, &written)?;
    Ok(Done::AsAsked)
}

async fn resolve_all(app: &mut App<'_>, way: &Way, jobs: usize) -> Outcome {
    let client = app.client().await?;
    let query = ScanQuery {
        conflicts_only: true,
        read: ReadOptions::default(),
        ..ScanQuery::default()
    };
    let found = client.scan(query).into_entries();
    let resolved = found.map(|versions| async {
        let versions = versions?;
        let key = versions.key.clone();
        let result = resolve(&client, &versions, way).await;
        Ok::<_, Failure>((key, result))
    });
    let mut resolved = std::pin::pin!(resolved.buffer_unordered(jobs));
    let (mut done, mut failed) = (0_u64, 0_u64);
    while let Some(result) = resolved.next().await {
        match result? {
            (_, Ok(written)) => {
                done += 1;
                if app.out.json {
                    let shown = show(app, &written).map_err(Failure::from);
                    // If the reader has closed standard output, continue to resolve the remaining
                    // keys.
                    if let Err(failure) = shown
                        && !failure.is_unread()
                    {
                        return Err(failure);
                    }
                }
            }
            (key, Err(failure)) => {
                failed += 1;
                if failed <= FAILURES_SHOWN_MAX {
                    app.out
                        .note(&format!("could not resolve key {}", human::text(&key)));
                    app.out.failure(&failure);
                }
            }
        }
    }
    app.out
        .hint(&format!("{} resolved, {failed} failed", human::keys(done)));
    if failed == 0 {
        Ok(Done::AsAsked)
    } else {
        Err(Failure::some_failed())
    }
}

fn show(app: &mut App<'_>, written: &Written) -> io::Result<()> {
    if app.out.json {
        app.out.object(&json::written(written))
    } else {
        app.out.line(&human::written(written))
    }
}

async fn resolve(client: &Client, versions: &Entry, way: &Way) -> Result<Written, Failure> {
    let mut options = WriteOptions::replacing(Context::clone(&versions.context));
    let key = versions.key.clone();
    match way {
        Way::Merge { command, timeout } => {
            let input = json::merge_input(versions).to_string();
            let merged = merge(command, input.as_bytes(), *timeout).await?;
            options.ttl = last_expiry(versions);
            Ok(client.put(key, merged, &options).await?)
        }
        Way::Choose { dot } => {
            let place = choose(versions.siblings.iter(), dot)?;
            let Some(chosen) = versions.siblings.get(place).filter(|one| !one.deleted) else {
                return Ok(client.delete(key, &options).await?);
            };
            options.ttl = versions.expiry(place).map(|expiry| expiry.left);
            if let Some(map) = versions.map(place) {
                let kept = client.change_fields(key, map.fields.iter().collect(), &options);
                return Ok(kept.await?.written);
            }
            Ok(client.put(key, chosen.value.clone(), &options).await?)
        }
    }
}

/// Returns the longest remaining TTL of the key's values, or `None` if any value has no TTL. A
/// value merged from expiring values must expire too.
fn last_expiry(entry: &Entry) -> Option<Duration> {
    let live = entry.siblings.iter().enumerate();
    let live = live.filter(|(_, sibling)| !sibling.deleted);
    let left: Option<Vec<Duration>> = live
        .map(|(place, _)| entry.expiry(place).map(|expiry| expiry.left))
        .collect();
    left?.into_iter().max()
}

/// Returns the index of the sibling with this dot.
fn choose(siblings: Iter<'_, Sibling>, dot: &str) -> Result<usize, Failure> {
    let chosen = siblings
        .clone()
        .position(|one| one.dot == dot || one.dots.iter().any(|of| of == dot));
    chosen.ok_or_else(|| {
        let dots: Vec<_> = siblings.map(|sibling| sibling.dot.as_str()).collect();
        Failure::usage(format!(
            "none of the key's values has the write id {dot:?}. Pass one of these ids to --choose: {}",
            dots.join(", ")
        ))
    })
}

/// Runs a merge command with `input` on its standard input. Returns the command's output, with one
/// trailing newline removed.
///
/// The size of the output is not limited here, because the server rejects a value that is too
/// large.
async fn merge(command: &str, input: &[u8], timeout: Duration) -> Result<Bytes, Failure> {
    let failed =
        |error: io::Error| Failure::other(format!("cannot run merge command `{command}`: {error}"));
    let mut child = Command::new("sh")
        .args(["-c", command])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::inherit())
        .kill_on_drop(true)
        .spawn()
        .map_err(failed)?;
    let shell = child.id();
    let stdin = child.stdin.take();
    let feeding = async {
        if let Some(mut stdin) = stdin {
            // Ignore write errors: a command that does not need all of its input may close the
            // pipe.
            drop(stdin.write_all(input).await);
        }
    };
    let running = async { tokio::join!(child.wait_with_output(), feeding).0 };
    let mut running = std::pin::pin!(running);
    let output = match tokio::time::timeout(timeout, running.as_mut()).await {
        Ok(output) => output.map_err(failed)?,
        Err(_elapsed) => {
            job::kill_below(shell);
            let limit = humantime::format_duration(timeout);
            return Err(Failure::other(format!(
                "merge command `{command}` did not finish within {limit} and was killed. Raise --command-timeout to allow more time"
            )));
        }
    };
    if !output.status.success() {
        return Err(Failure::other(format!(
            "merge command `{command}` failed ({})",
            output.status
        )));
    }
    let mut merged = output.stdout;
    if merged.last() == Some(&b'\n') {
        merged.pop();
    }
    Ok(merged.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOON: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn what_the_command_prints_is_the_value_without_its_last_line_break() {
        let merged = merge("cat; echo; echo", b"{}", SOON).await.unwrap();
        assert_eq!(merged.as_ref(), b"{}\n");
    }

    #[tokio::test]
    async fn a_command_that_reads_nothing_still_merges() {
        let input = vec![b'x'; 1 << 20];
        let merged = merge("echo merged", &input, SOON).await.unwrap();
        assert_eq!(merged.as_ref(), b"merged");
    }

    #[tokio::test]
    async fn a_command_that_fails_or_hangs_resolves_nothing() {
        assert!(merge("echo x; exit 3", b"", SOON).await.is_err());
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pid");
        let hangs = format!("sleep 60 & echo $! > {}; wait", path.display());
        assert!(
            merge(&hangs, b"", Duration::from_millis(300))
                .await
                .is_err()
        );
        let pid = std::fs::read_to_string(path).unwrap();
        let stat = || std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
        // The process exits shortly, and may then remain a zombie until it is reaped.
        while stat().is_ok_and(|stat| !stat.contains(") Z")) {
            tokio::task::yield_now().await;
        }
    }

    #[test]
    fn an_unknown_dot_is_refused_and_the_known_ones_named() {
        let failure = choose([].iter(), "a.1:1").unwrap_err();
        assert_eq!(failure.code(), 2);
    }
}
