//! Arguments of `kv backup` and `kv restore`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use super::{ConfirmArgs, PolicyArgs, examples};
use crate::backup::BackupSelector;
use crate::parse;

/// The subcommands of `kv backup`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum BackupCommand {
    /// Back up all keyspaces, or those selected with -k. After the first backup, only changes are copied
    #[command(after_help = examples::BACKUP)]
    Create(BackupCreateArgs),
    /// List the backups in a destination
    List(BackupListArgs),
    /// Show the keyspaces that a backup contains
    Show(BackupShowArgs),
    /// Read every file of a backup and verify that it is intact. Does not need a cluster
    Verify(BackupShowArgs),
    /// Delete old backups, and the files that no remaining backup needs
    Prune(BackupPruneArgs),
    /// Test that a backup can be restored. The test restores into a temporary keyspace, compares that keyspace with the backup, and then
    /// deletes the keyspace. It reports the age of the backed-up data and how long the restore took
    Rehearse(BackupRehearseArgs),
    /// Create a key for encrypted backups. Keep a copy away from the cluster: without it, the backups cannot be restored
    Keygen {
        /// File to create, for use with --encryption-key
        file: PathBuf,
        /// Create a post-quantum key instead of an X25519 key. The age tool reads it only from version 1.3 on
        #[arg(long)]
        post_quantum: bool,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupListArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    /// List only the backups that contain this keyspace
    #[arg(
        id = "keyspace",
        long = "keyspace",
        short = 'k',
        value_name = "NAME",
        value_parser = parse::non_empty("omit --keyspace to list all backups")
    )]
    pub(crate) keyspace: Option<String>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct BackupShowArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    /// Use only this keyspace, which the backup must contain [default: every keyspace in the backup]
    #[arg(
        id = "keyspace",
        long = "keyspace",
        short = 'k',
        value_name = "NAME",
        value_parser = parse::non_empty("omit --keyspace to use all keyspaces")
    )]
    pub(crate) keyspace: Option<String>,
    #[command(flatten)]
    pub(crate) at: BackupIdArgs,
}

#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("retention").required(true).multiple(true).args(["keep", "keep_within", "delete_cluster"])))]
pub(crate) struct BackupPruneArgs {
    #[command(flatten)]
    pub(crate) dest: DestArgs,
    /// Keep the newest N backups that contain all keyspaces. Because a backup can contain only some keyspaces, the newest N backups
    /// of each keyspace are also kept
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: Option<u32>,
    /// Keep every backup that is needed to restore to a time within this period before the newest backup, such as 2d
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) keep_within: Option<Duration>,
    /// Prune the backups of this cluster, as printed by `kv backup list` [default: the cluster of the newest backup]
    #[arg(long, value_name = "ID|NAME", value_parser = parse::name)]
    pub(crate) cluster: Option<String>,
    /// Delete all backups of this cluster, in a destination that also has backups of another
    #[arg(long, value_name = "ID|NAME", value_parser = parse::name, conflicts_with_all = ["keep", "keep_within", "cluster"])]
    pub(crate) delete_cluster: Option<String>,
    #[command(flatten)]
    pub(crate) confirm: ConfirmArgs,
    /// Has no effect, because a backup is deleted with all of its keyspaces
    #[arg(
        id = "keyspace",
        long = "keyspace",
        short = 'k',
        value_name = "NAME",
        hide = true,
        value_parser = parse::non_empty("omit --keyspace")
    )]
    pub(crate) keyspace: Option<String>,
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
#[expect(
    clippy::struct_excessive_bools,
    reason = "each is an independent command-line flag"
)]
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
    /// Keep running, and start a backup at this interval, such as 5m. Backups never overlap. The command ends only if the
    /// first one fails for a reason other than an unavailable zone
    #[arg(long, value_name = "DURATION", value_parser = parse::backup_interval, conflicts_with_all = ["full", "anew"])]
    pub(crate) every: Option<Duration>,
    /// Read a keyspace that has no quorum or no home zone from its surviving replicas or mirrors, and mark it as possibly stale
    #[arg(long)]
    pub(crate) allow_stale: bool,
    /// Exit with 0 instead of 5 if the backup has all keyspaces, but may lack the latest writes of an unreachable zone
    #[arg(long)]
    pub(crate) allow_zone_down: bool,
    /// After each backup, even a partial one, delete old backups as `kv backup prune --keep N` does
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) keep: Option<u32>,
}

/// The destination in which backups are stored.
#[derive(Clone, Debug, Args)]
pub(crate) struct DestArgs {
    /// Backup destination: a directory, or s3://BUCKET/PREFIX
    #[arg(value_name = "DEST", value_parser = parse::name)]
    pub(crate) place: String,
    /// File with the age key that encrypts the destination, from `kv backup keygen` or `age-keygen`
    #[arg(
        long,
        value_name = "FILE",
        env = "KV_BACKUP_KEY_FILE",
        hide_env_values = true
    )]
    pub(crate) encryption_key: Option<PathBuf>,
}

/// Selects one backup in a destination.
#[derive(Clone, Debug, Args)]
pub(crate) struct BackupIdArgs {
    /// Backup ID, as printed by `kv backup list`, or a time such as 2026-12-22T14:05:00Z, which selects the newest backup before it
    /// [default: the newest backup]
    #[arg(long, value_name = "ID|TIME")]
    pub(crate) at: Option<BackupSelector>,
    /// Use the backups of this cluster, as printed by `kv backup list`. Required if the destination has backups of several, unless
    /// --at is an ID
    #[arg(long, value_name = "ID|NAME", value_parser = parse::name)]
    pub(crate) cluster: Option<String>,
}

#[derive(Clone, Debug, Args)]
#[command(
    group(ArgGroup::new("target").required(true).args(["name", "all", "into"])),
    after_help = examples::RESTORE
)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "the flags are independent of each other"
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
    /// Return the keys with --prefix in this existing keyspace to the backup's state. Only the differences are written
    #[arg(
        long,
        value_name = "KEYSPACE",
        value_parser = parse::name,
        requires = "prefix",
        conflicts_with_all = ["PolicyArgs", "SettingArgs", "skip_space_check", "allow_unknown_names"]
    )]
    pub(crate) into: Option<String>,
    /// With --into, the prefix of the keys to restore
    #[arg(long, conflicts_with_all = ["name", "all"], value_parser = parse::non_empty_bytes("to restore a whole keyspace, use --as"))]
    pub(crate) prefix: Option<OsString>,
    /// Do not restore the keys with this prefix, such as those of an erased tenant. Can be repeated
    #[arg(long, value_name = "PREFIX", value_parser = parse::non_empty_bytes("omit --exclude-prefix to restore every key"))]
    pub(crate) exclude_prefix: Vec<OsString>,
    /// With --into, skip the confirmation prompt. Required in scripts
    #[arg(long, conflicts_with_all = ["name", "all"])]
    pub(crate) yes: bool,
    /// With --into, only count the differences
    #[arg(long, conflicts_with_all = ["name", "all", "yes"])]
    pub(crate) dry_run: bool,
    /// Keyspace to read from the backup. Required for --as if the backup contains several [default for --into: the same name]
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
    /// Start even if the backup seems too large for the disks. The restore still pauses before a disk runs full
    #[arg(long)]
    pub(crate) skip_space_check: bool,
    /// Let any valid certificate read and write the data, even if the backup's cluster had users
    #[arg(long)]
    pub(crate) allow_unknown_names: bool,
    /// With --all or --into, continue even if the backup has no keys to restore
    #[arg(long, conflicts_with = "name")]
    pub(crate) allow_empty: bool,
    #[command(flatten)]
    pub(crate) policy: PolicyArgs,
    #[command(flatten)]
    pub(crate) settings: super::SettingArgs,
    /// Whether the restored keyspaces have strict zones [default: as in the backup]. Give it to restore a strict keyspace to other zones
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) strict_zones: Option<bool>,
}
