//! The `kv backup` and `kv restore` commands, which copy point-in-time snapshots of keyspaces to
//! and from a directory or an S3 bucket.
//!
//! This module moves data between a cluster and a backup destination. The backup format is defined
//! in [`meridian_backup`].
//!
//! Invariants:
//! * Nodes never access a bucket or receive its credentials, and never see the encryption key.
//! * A backup is valid once its manifest exists, and the manifest is written last. A backup that is
//!   interrupted before then leaves the other backups unchanged.
//! * A restored keyspace is hidden, and serves no requests, until all of its data is loaded and
//!   matches the backup.
//!
//! Start with `create` (waits for replication, takes a snapshot and copies its shards), then read
//! `shard_reader` (merges a shard's full and incremental backups) and `restore`.

mod access_rule;
mod cluster;
mod cluster_choice;
mod create;
mod dest;
mod encryption;
mod failover;
mod find_backups;
mod known_destinations;
mod prune;
mod rehearse;
mod restore;
mod selector;
mod shard_reader;
mod show;
mod verify_restore;
mod view_reader;
mod zone_nodes;

pub(crate) use cluster::keyspace_client;
pub(crate) use create::await_zones::wait_for_all as await_zones;
pub(crate) use create::run as create;
pub(crate) use encryption::keygen;
pub(crate) use prune::run as prune;
pub(crate) use rehearse::run as rehearse;
pub(crate) use restore::{
    BackedUpKey, BackedUpPrefix, HiddenKeyspace, KeyspaceLoader, LoadOptions, RestoredSettings,
    ShardSource, TargetCluster, TtlPolicy, explain_abandoned, report_pauses, run as restore,
};
pub(crate) use selector::BackupSelector;
pub(crate) use show::{list, show, verify};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use meridian_backup::ReadError;

use crate::exit::{CommandResult, Failure};
use crate::output_streams::OutputStreams;

/// Number of shards that are copied concurrently, so that the others make progress while one waits
/// for a node or for the backup destination.
const SHARD_CONCURRENCY: usize = 4;

/// Returns the error for a backup file that is damaged or cannot be decoded.
fn file_error(path: &str, error: &ReadError) -> Failure {
    Failure::other(format!("{path}: {error}"))
}

/// Returns the result of a command that has `printed` its report. A closed pipe alone exits with 0,
/// so it must not hide an `outcome` that is a failure.
pub(crate) fn conclude(printed: Result<(), Failure>, outcome: CommandResult) -> CommandResult {
    match printed {
        Err(failure) if outcome.is_ok() || !failure.is_broken_pipe() => Err(failure),
        Ok(()) | Err(_) => outcome,
    }
}

/// Creates a progress bar that counts keys. The bar is hidden if progress output is disabled.
pub(crate) fn progress_bar(out: &OutputStreams) -> ProgressBar {
    let bar = ProgressBar::no_length();
    if !out.progress {
        bar.set_draw_target(ProgressDrawTarget::hidden());
    }
    let template = "{spinner} {msg}: {human_pos} keys, {per_sec}, {elapsed}";
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar
}

/// Returns the current time of this machine's clock, in Unix milliseconds.
fn now_ms() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    crate::json::millis(now.unwrap_or_default())
}
