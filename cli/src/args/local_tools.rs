//! Arguments of the local tools: `kv demo`, `kv shell`, `kv profile` and `kv completions`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::examples;
use crate::parse;

#[derive(Clone, Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes in each zone, from 1 to 5
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=5))]
    pub(crate) nodes: u8,
    /// Run the cluster in the background and print the path of a file that sets KV_ENDPOINTS and KV_ZONE. Use it as:
    /// `source "$(kv demo --detach)"`
    #[arg(long, conflicts_with_all = ["stop", "script"])]
    pub(crate) detach: bool,
    /// Stop the cluster that was started with --detach
    #[arg(long, conflicts_with = "script")]
    pub(crate) stop: bool,
    /// Run the commands in FILE, one per line, and stop at the first failure
    #[arg(long, value_name = "FILE")]
    pub(crate) script: Option<PathBuf>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::SHELL)]
pub(crate) struct ShellArgs {
    /// Run the commands in FILE, one per line, and stop at the first failure
    #[arg(long, value_name = "FILE")]
    pub(crate) script: Option<PathBuf>,
    /// Stop at the first piped command that fails, with its exit code, like `sh -e`. By default all commands are run
    #[arg(long)]
    pub(crate) stop_on_error: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ProfileCommand {
    /// Make a profile the default for later commands
    Use {
        /// Profile name
        #[arg(value_parser = parse::name)]
        name: String,
    },
    /// Save the given --endpoints, --zone, --keyspace, --timeout, --cert and --ca as a profile. Replaces an existing profile with that
    /// name
    Set {
        /// Profile name
        #[arg(value_parser = parse::name)]
        name: String,
    },
    /// List all profiles and mark the one in use
    List,
    /// Delete a profile
    Delete {
        /// Profile name
        #[arg(value_parser = parse::name)]
        name: String,
    },
}

#[derive(Clone, Debug, Args)]
pub(crate) struct CompletionsArgs {
    /// Shell to generate completions for
    pub(crate) shell: clap_complete::Shell,
}
