//! Arguments of `kv backup` and `kv restore`.

use clap::{ArgGroup, Args, Subcommand};
use meridian_backup::BackupId;

use super::{PolicyArgs, examples};
use crate::parse;

/// The subcommands of `kv backup`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back up all keyspaces, or those selected with -k. After the first backup, only changes are copied
    #[command(after_help = examples::BACKUP)]
    Create(BackupCreateArgs),
    /// List the backups in a destination
    List(DestArgs),
    /// Show the keyspaces that a backup contains
    Show(BackupShowArgs),
    /// Read every file of a backup and verify that it is intact. Does not need a cluster
    Verify(BackupShowArgs),
    /// Delete old backups, and the files that no remaining backup needs
    Prune(BackupPruneArgs),
    /// Test that a backup can be restored. The test restores into a temporary keyspace, compares that keyspace with the backup, and then
    /// deletes the keyspace. It reports the age of the backed-up data and how long the restore took
    Rehearse(BackupRehearseArgs),
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupShowArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    #[command(flatten)]
    pub(crate) at: BackupIdArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupPruneArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    /// Keep the newest N backups that contain all keyspaces. Because a backup can contain only some keyspaces, the newest N backups
    /// of each keyspace are also kept
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: u32,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::REHEARSE)]
pub(crate) struct BackupRehearseArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    /// Keyspace to test [default: every keyspace in the backup]
    #[arg(
        id = "keyspace",
        long = "keyspace",
        short = 'k',
        value_name = "NAME",
        value_parser = parse::non_empty("omit --keyspace to test all keyspaces")
    )]
    pub(crate) keyspace: Option<String>,
    #[command(flatten)]
    pub(crate) at: BackupIdArgs,
    #[command(flatten)]
    pub(crate) policy: PolicyArgs,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupCreateArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    /// Keyspace to back up; repeat for several. A keyspace set in KV_KEYSPACE or a profile is ignored [default: all keyspaces]
    #[arg(
        id = "keyspace",
        long = "keyspace",
        short = 'k',
        value_name = "NAME",
        value_parser = parse::non_empty("omit --keyspace to back up all keyspaces")
    )]
    pub(crate) keyspaces: Vec<String>,
    /// Make a full backup instead of an incremental one
    #[arg(long)]
    pub(crate) full: bool,
    /// Read the backup back and compare it with the data on the nodes
    #[arg(long)]
    pub(crate) check: bool,
    /// Start a new series of backups if the earlier backups in the destination are missing. Without this option, missing backups
    /// cause an error, because the backup disk may not be mounted
    #[arg(long)]
    pub(crate) anew: bool,
}

/// The destination in which backups are stored.
#[derive(Clone, Debug, Args)]
pub(crate) struct DestArgs {
    /// Backup destination: a directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DEST", value_parser = parse::name)]
    pub(crate) place: String,
}

/// Selects one backup in a destination.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct BackupIdArgs {
    /// Backup ID, as printed by `kv backup list` [default: the newest backup]
    #[arg(long, value_name = "ID")]
    pub(crate) at: Option<BackupId>,
}

#[derive(Clone, Debug, Args)]
#[command(
    group(ArgGroup::new("target").required(true).args(["name", "all"])),
    after_help = examples::RESTORE
)]
pub(crate) struct RestoreArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    /// Restore one keyspace under this name, which must not be in use
    #[arg(long = "as", value_name = "NAME", value_parser = parse::name)]
    pub(crate) name: Option<String>,
    /// Restore every keyspace under its original name. Existing keyspaces with these names must be empty
    #[arg(long, conflicts_with = "keyspace")]
    pub(crate) all: bool,
    /// Keyspace to restore when you use --as. Required if the backup contains several keyspaces
    #[arg(
        id = "keyspace",
        long = "keyspace",
        short = 'k',
        value_name = "NAME",
        value_parser = parse::non_empty("omit --keyspace if the backup contains only one keyspace")
    )]
    pub(crate) keyspace: Option<String>,
    #[command(flatten)]
    pub(crate) at: BackupIdArgs,
    /// Also restore keys that have expired since the backup. They are restored without a TTL
    #[arg(long)]
    pub(crate) keep_expired: bool,
    #[command(flatten)]
    pub(crate) policy: PolicyArgs,
}
