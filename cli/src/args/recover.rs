//! Arguments of `kv cluster`.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};

use super::examples;
use crate::parse;

/// The subcommands of `kv cluster`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum WholeClusterCommand {
    /// Continue with the surviving nodes after the permanent loss of a quorum. Prints a plan unless --accept-data-loss is given
    #[command(after_help = examples::RECOVER)]
    Recover(RecoverArgs),
    /// List the transactions that the loss of a zone or of its disks has left incomplete, with their surviving keys
    #[command(
        after_help = "Exit code 0: none is torn. 4: some are torn. 5: none was found, but the list is incomplete."
    )]
    Torn {
        /// Keyspace name [default: all keyspaces]
        #[arg(value_name = "KEYSPACE", value_parser = parse::name)]
        name: Option<String>,
    },
}

/// Arguments of `kv cluster recover`.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("losses").required(true).multiple(true).args(["lost", "lost_node"])))]
pub(crate) struct RecoverArgs {
    /// Zones that are permanently lost. Their machines must be shut down
    #[arg(long, value_name = "ZONE,...", value_delimiter = ',', value_parser = parse::name)]
    pub(crate) lost: Vec<String>,
    /// Nodes of the other zones that are lost too. They can return later with empty data directories
    #[arg(long, value_name = "NODE,...", value_delimiter = ',', value_parser = parse::name)]
    pub(crate) lost_node: Vec<String>,
    /// Carry out the plan with this id. This cannot be undone
    #[arg(long, value_name = "PLAN_ID", value_parser = parse::name)]
    pub(crate) accept_data_loss: Option<String>,
    /// Maximum time to wait for the recovery to finish. After a timeout, run the command again
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse::duration)]
    pub(crate) wait: Duration,
}
