//! `kv resolve`: replaces exactly the siblings that were read, with the output of a merge command
//! or with one chosen sibling.
//!
//! A sibling that arrives between the read and the write survives, because the write carries the
//! causal context of the read, which does not cover it.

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

use crate::app::{App, CommandSession, parse_key};
use crate::args::ResolveArgs;
use crate::commands::process_tree;
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::{human_format, json};

/// Maximum number of failed keys that `kv resolve --all` prints. Further failures are only counted.
const FAILURES_PRINTED_MAX: u64 = 20;

/// How to turn a key's siblings into one value.
#[derive(Clone, Debug)]
enum ResolveStrategy {
    /// Merge the siblings with a shell command.
    Merge { command: String, timeout: Duration },
    /// Keep the sibling with this dot.
    Choose { dot: String },
}

pub(crate) async fn run(app: &mut App<'_>, args: ResolveArgs) -> CommandResult {
    let strategy = match (&args.with, &args.choose) {
        (Some(command), None) => ResolveStrategy::Merge {
            command: command.clone(),
            timeout: args.command_timeout,
        },
        (None, Some(dot)) => ResolveStrategy::Choose { dot: dot.clone() },
        _ => {
            return Err(Failure::usage(
                "specify either --with COMMAND or --choose DOT",
            ));
        }
    };
    match &args.key {
        Some(key) => {
            let key = parse_key(key, args.key_base64)?;
            resolve_one(app, key, &strategy).await
        }
        None => resolve_all(app, &strategy, usize::from(args.jobs)).await,
    }
}

async fn resolve_one(app: &mut App<'_>, key: Bytes, strategy: &ResolveStrategy) -> CommandResult {
    let session = CommandSession::from_settings(&app.settings)?;
    let options = app.read_options(None, &session)?;
    let client = app.client().await?;
    let versions = client.every_version(key, &options).await?;
    if versions.siblings.is_empty() {
        app.out.hint(&human_format::versions(&versions));
        return Ok(CommandStatus::NotFound);
    }
    if !versions.in_conflict() {
        app.out
            .hint("the key is not in conflict: nothing was changed. A conflict of a field takes `kv map put --resolve`");
        return Ok(CommandStatus::Success);
    }
    let written = resolve(&client, &versions, strategy).await?;
    session.save_token(&written.session)?;
    show(app, &written)?;
    Ok(CommandStatus::Success)
}

async fn resolve_all(app: &mut App<'_>, strategy: &ResolveStrategy, jobs: usize) -> CommandResult {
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
        let result = resolve(&client, &versions, strategy).await;
        Ok::<_, Failure>((key, result))
    });
    let mut resolved = std::pin::pin!(resolved.buffer_unordered(jobs));
    let (mut done, mut failed) = (0_u64, 0_u64);
    while let Some(result) = resolved.next().await {
        match result? {
            (_, Ok(written)) => {
                done += 1;
                if app.out.json {
                    let printed = show(app, &written).map_err(Failure::from);
                    // If the reader has closed standard output, continue to resolve the remaining
                    // keys.
                    if let Err(failure) = printed
                        && !failure.is_broken_pipe()
                    {
                        return Err(failure);
                    }
                }
            }
            (key, Err(failure)) => {
                failed += 1;
                if failed <= FAILURES_PRINTED_MAX {
                    app.out.note(&format!(
                        "could not resolve key {}",
                        human_format::text(&key)
                    ));
                    app.out.failure(&failure);
                }
            }
        }
    }
    app.out.hint(&format!(
        "{} resolved, {failed} failed",
        human_format::keys(done)
    ));
    if failed == 0 {
        Ok(CommandStatus::Success)
    } else {
        Err(Failure::some_failed())
    }
}

fn show(app: &mut App<'_>, written: &Written) -> io::Result<()> {
    if app.out.json {
        app.out.object(&json::written(written))
    } else {
        app.out.line(&human_format::written(written))
    }
}

async fn resolve(
    client: &Client,
    versions: &Entry,
    strategy: &ResolveStrategy,
) -> Result<Written, Failure> {
    let mut options = WriteOptions::replacing(Context::clone(&versions.context));
    let key = versions.key.clone();
    match strategy {
        ResolveStrategy::Merge { command, timeout } => {
            let input = json::merge_input(versions).to_string();
            let merged = run_merge_command(command, input.as_bytes(), *timeout).await?;
            options.ttl = longest_ttl(versions);
            Ok(client.resolve(key, merged, &options).await?)
        }
        ResolveStrategy::Choose { dot } => {
            let index = find_sibling(versions.siblings.iter(), dot)?;
            let Some(chosen) = versions
                .siblings
                .get(index)
                .filter(|sibling| !sibling.deleted)
            else {
                return Ok(client.delete(key, &options).await?);
            };
            options.ttl = versions.expiry(index).map(|expiry| expiry.left);
            if let Some(map) = versions.map(index) {
                let write = client.change_fields(key, map.fields.iter().collect(), &options);
                return Ok(write.await?.written);
            }
            if let Some(collection) = versions.collection(index) {
                // Members are replaced as a whole, so the write fails if another has arrived since the read.
                options.intent =
                    meridian_client::Intent::IfContext(Context::clone(&versions.context));
                let fill = meridian_client::collections::MemberOp::filling(
                    collection.r#type(),
                    0,
                    collection.members.clone(),
                );
                let written = client
                    .change_members(key, fill, None, &options)
                    .await?
                    .written;
                return written
                    .ok_or_else(|| Failure::other("the node did not acknowledge the write"));
            }
            Ok(client.resolve(key, chosen.value.clone(), &options).await?)
        }
    }
}

/// Returns the longest remaining TTL of the key's values, or `None` if any value has no TTL. A
/// value merged from expiring values must expire too.
fn longest_ttl(entry: &Entry) -> Option<Duration> {
    let live = entry.siblings.iter().enumerate();
    let live = live.filter(|(_, sibling)| !sibling.deleted);
    let ttls: Option<Vec<Duration>> = live
        .map(|(index, _)| entry.expiry(index).map(|expiry| expiry.left))
        .collect();
    ttls?.into_iter().max()
}

/// Returns the index of the sibling with this dot.
fn find_sibling(siblings: Iter<'_, Sibling>, dot: &str) -> Result<usize, Failure> {
    let chosen = siblings.clone().position(|candidate| {
        candidate.dot == dot || candidate.dots.iter().any(|other| other == dot)
    });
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
async fn run_merge_command(
    command: &str,
    input: &[u8],
    timeout: Duration,
) -> Result<Bytes, Failure> {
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
    let shell_pid = child.id();
    let stdin = child.stdin.take();
    let write_input = async {
        if let Some(mut stdin) = stdin {
            // Ignore write errors: a command that does not need all of its input may close the
            // pipe.
            drop(stdin.write_all(input).await);
        }
    };
    let running = async { tokio::join!(child.wait_with_output(), write_input).0 };
    let mut running = std::pin::pin!(running);
    let output = match tokio::time::timeout(timeout, running.as_mut()).await {
        Ok(output) => output.map_err(failed)?,
        Err(_elapsed) => {
            process_tree::kill_tree(shell_pid);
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

    const TIMEOUT: Duration = Duration::from_secs(20);

    #[tokio::test]
    async fn merged_value_is_the_output_without_its_last_newline() {
        let merged = run_merge_command("cat; echo; echo", b"{}", TIMEOUT)
            .await
            .unwrap();
        assert_eq!(merged.as_ref(), b"{}\n");
    }

    #[tokio::test]
    async fn merge_command_may_ignore_its_input() {
        let input = vec![b'x'; 1 << 20];
        let merged = run_merge_command("echo merged", &input, TIMEOUT)
            .await
            .unwrap();
        assert_eq!(merged.as_ref(), b"merged");
    }

    #[tokio::test]
    async fn failing_or_hanging_merge_command_returns_an_error() {
        assert!(
            run_merge_command("echo x; exit 3", b"", TIMEOUT)
                .await
                .is_err()
        );
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("pid");
        let hangs = format!("sleep 60 & echo $! > {}; wait", path.display());
        assert!(
            run_merge_command(&hangs, b"", Duration::from_millis(300))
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
    fn unknown_dot_is_a_usage_error() {
        let failure = find_sibling([].iter(), "a.1:1").unwrap_err();
        assert_eq!(failure.code(), 2);
    }
}
