//! Arguments of `kv debug` and `kv kubernetes`.

use std::path::PathBuf;

use clap::Subcommand;

use crate::parse;

/// The subcommands of `kv debug`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum DebugCommand {
    /// Write the status, topology, versions, configuration, metrics and recent events of all reachable nodes to one archive. It
    /// contains no keys, values or secrets. Exits with 5 if the archive lacks a node
    Bundle {
        /// The archive to create, or - for standard output [default: meridian-CLUSTER-TIME.tar.gz]
        file: Option<PathBuf>,
    },
}

/// The subcommands of `kv kubernetes`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Scale and upgrade the StatefulSets of a Helm release, one node at a time. The chart runs this command in a pod
    Control {
        /// The chart's value `cluster`
        #[arg(value_parser = parse::name)]
        cluster: String,
    },
}
