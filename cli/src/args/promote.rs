//! Arguments of `kv promote`, which makes a mirror the home zone of its keyspace, and of
//! `kv divergence`, which lists the writes that the mirror was missing.

use std::time::Duration;

use clap::Args;

use super::{ConfirmArgs, examples};
use crate::parse;

/// Arguments of `kv promote`.
#[derive(Clone, Debug, Args)]
#[command(after_help = examples::PROMOTE)]
pub(crate) struct PromoteArgs {
    /// Name of a snapshot keyspace
    #[arg(value_parser = parse::name)]
    pub(crate) keyspace: String,
    /// Mirror zone that becomes the new home zone
    #[arg(long, value_name = "ZONE", value_parser = parse::name, required_unless_present = "cancel")]
    pub(crate) zone: Option<String>,
    /// Required for every promotion. Confirms that you accept the risk that the current home zone is still running and accepting writes
    #[arg(long, requires = "zone")]
    pub(crate) force: bool,
    /// Cancel a promotion that is still in progress
    #[arg(long, conflicts_with_all = ["zone", "force"])]
    pub(crate) cancel: bool,
    /// Start the promotion and return immediately
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Maximum time to wait for the promotion to finish
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse::duration)]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) confirm: ConfirmArgs,
}

/// Arguments of `kv divergence`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DivergenceArgs {
    /// Name of a keyspace that was recovered with `kv promote`
    #[arg(value_parser = parse::name)]
    pub(crate) keyspace: String,
    /// List at most this many keys per shard. The reported counts of writes and keys are not affected
    #[arg(long, value_name = "KEYS")]
    pub(crate) limit: Option<u64>,
    /// After `kv promote`, stop waiting for the old home zone to return with its unreplicated writes. Any writes not yet recovered are lost
    /// permanently
    #[arg(long, conflicts_with = "limit")]
    pub(crate) give_up: bool,
    #[command(flatten)]
    pub(crate) confirm: ConfirmArgs,
}
