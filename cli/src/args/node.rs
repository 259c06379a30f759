//! Arguments of `kv node` and `kv zone`.

use std::time::Duration;

use clap::{Args, Subcommand};

use super::ConfirmArgs;
use crate::parse;

/// The subcommands of `kv node`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum NodeCommand {
    /// List the nodes and the shard replicas that they hold
    List,
    /// Register a new node. Afterwards, start it with `kv-node --join`
    Add {
        /// Node name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Zone that the node belongs to
        #[arg(long = "in", value_name = "ZONE", value_parser = parse::name)]
        in_zone: String,
        /// Address at which clients will reach the node
        #[arg(long, value_name = "HOST:PORT", value_parser = parse::name)]
        addr: String,
        /// Address at which other nodes will reach the node
        #[arg(long, value_name = "HOST:PORT", value_parser = parse::name)]
        peer_addr: String,
    },
    /// Change the advertised addresses of a node
    Address {
        /// Node name
        #[arg(value_parser = parse::name)]
        name: String,
        /// New address for connections from clients
        #[arg(long, value_name = "HOST:PORT", value_parser = parse::name, required_unless_present = "peer_addr")]
        addr: Option<String>,
        /// New address for connections from other nodes
        #[arg(long, value_name = "HOST:PORT", value_parser = parse::name)]
        peer_addr: Option<String>,
    },
    /// Move all replicas of a node to other nodes, and wait until it holds none
    Drain(DrainArgs),
    /// Keep a node from being replaced while it is down for maintenance
    Hold {
        /// Node name
        #[arg(value_parser = parse::name)]
        name: String,
        /// How long the hold lasts, at most 30d
        #[arg(long = "for", value_name = "DURATION", value_parser = parse::timeout, required_unless_present = "end")]
        duration: Option<Duration>,
        /// End the node's hold
        #[arg(long, conflicts_with = "duration")]
        end: bool,
    },
    /// Show or set how long a node may be down before its replicas are replaced within its zone
    DeadAfter {
        /// The new timeout, such as 10m, or `never`
        #[arg(value_name = "DURATION", value_parser = parse::timeout_or_never)]
        downtime: Option<Duration>,
    },
    /// Cancel a drain or clear a mark as dead, so that the node can hold and lead replicas again
    Resume {
        /// Node name
        #[arg(value_parser = parse::name)]
        name: String,
    },
    /// Discard a node's data and copy it again from the other nodes. Rejected unless they have all of it
    Rebuild(RebuildArgs),
    /// Remove a drained node from the cluster
    Remove {
        /// Node name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// Wait until every shard is fully replicated and rebalancing has finished
    Settle {
        /// Maximum time to wait
        #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse::duration)]
        wait: Duration,
    },
}

/// Arguments of `kv node rebuild`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RebuildArgs {
    /// Node name
    #[arg(value_parser = parse::name)]
    pub(crate) name: String,
    /// Maximum time to wait for the rebuild. After a timeout, it continues in the background
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse::duration)]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) confirm: ConfirmArgs,
}

/// Arguments of `kv scrub`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ScrubArgs {
    /// Nodes to scrub. By default, all of them
    #[arg(value_parser = parse::name)]
    pub(crate) node: Vec<String>,
    /// Show the progress and the findings of the current or last scrub, without starting one
    #[arg(long)]
    pub(crate) status: bool,
    /// Start the scrub and return immediately
    #[arg(long, conflicts_with = "status")]
    pub(crate) no_wait: bool,
}

/// Arguments of `kv node drain`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DrainArgs {
    /// Node name
    #[arg(value_parser = parse::name)]
    pub(crate) name: String,
    /// Prepare for a restart: transfer Raft leadership to other nodes, and move only the replicas that writes with --ack all need.
    /// The drain ends when the node restarts
    #[arg(long)]
    pub(crate) for_restart: bool,
    /// Maximum time to wait for the node to be drained of its replicas, or of its Raft leaders with --for-restart
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse::duration)]
    pub(crate) wait: Duration,
    /// Start the drain and return immediately. `kv node list` shows its progress
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// The subcommands of `kv zone`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum ZoneCommand {
    /// Add an empty zone. Then add nodes to it, and add it to keyspaces with `kv keyspace alter --zones`
    Add {
        /// Zone name
        #[arg(value_parser = parse::name)]
        name: String,
        /// Add a witness zone, which votes in Raft groups but serves no keys. Use it as the tiebreaker of a two-site cluster
        #[arg(long)]
        witness: bool,
    },
    /// Remove a permanently lost zone from the cluster. This cannot be undone. Some of the lost zone's writes may have reached only
    /// some of the remaining zones. The command waits until all remaining zones have those writes
    Retire(RetireArgs),
    /// Remove a zone that has no nodes and is not used by any keyspace
    Remove {
        /// Zone name
        #[arg(value_parser = parse::name)]
        name: String,
        #[command(flatten)]
        confirm: ConfirmArgs,
    },
    /// List the zones with their regions and bandwidth caps
    List,
    /// Group nearby zones into a region. An async write is sent to each other region once, and is relayed within it
    Region {
        /// Region name, or `none` to remove the zones from their regions
        #[arg(value_parser = parse::name)]
        region: String,
        /// Zone names
        #[arg(required = true, value_delimiter = ',', value_parser = parse::name)]
        zones: Vec<String>,
    },
    /// Cap the bulk traffic between two zones: replication, anti-entropy, Raft snapshots and mirrors
    Bandwidth {
        #[command(flatten)]
        pair: super::fault::ZonePairArgs,
        /// Cap for each direction, such as 50mbit, or `none`
        #[arg(value_parser = crate::bandwidth::parse)]
        rate: u64,
    },
}

/// Arguments of `kv zone retire`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RetireArgs {
    /// Zone to retire
    #[arg(value_parser = parse::name)]
    pub(crate) name: String,
    /// Retire the zone even if one of its nodes is reachable. Writes that the zone has not replicated are lost
    #[arg(long)]
    pub(crate) force: bool,
    /// Maximum time to wait for the zone to be removed. After a timeout, the removal continues in the background
    #[arg(long, value_name = "DURATION", default_value = "30m", value_parser = parse::duration)]
    pub(crate) wait: Duration,
    /// Start removing the zone and return immediately. `kv status` shows its progress
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) confirm: ConfirmArgs,
}
