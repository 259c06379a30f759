//! Arguments of `kv fault`, which injects network faults between zones.

use std::time::Duration;

use clap::{Args, Subcommand};

use crate::parse;

/// The subcommands of `kv fault`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum FaultCommand {
    /// Drop all traffic between two zones (a network partition)
    Block {
        #[command(flatten)]
        pair: ZonePairArgs,
        #[command(flatten)]
        options: FaultArgs,
    },
    /// Undo `kv fault block`, `loss` and `bandwidth` between two zones, or between all zones. Latency added with `kv fault delay` remains
    Heal {
        /// First zone [default: heal all links]
        #[arg(requires = "b", value_parser = parse::name)]
        a: Option<String>,
        /// Second zone
        #[arg(value_parser = parse::name)]
        b: Option<String>,
    },
    /// Add latency to all traffic between two zones
    Delay {
        #[command(flatten)]
        pair: ZonePairArgs,
        /// Delay in each direction, such as 50ms; 0ms removes the delay
        #[arg(value_parser = parse::duration)]
        delay: Duration,
        #[command(flatten)]
        options: FaultArgs,
    },
    /// Drop a random fraction of the messages between two zones
    Loss {
        #[command(flatten)]
        pair: ZonePairArgs,
        /// Probability that a message is dropped, from 0 to 1
        #[arg(value_parser = parse::probability)]
        probability: f64,
        #[command(flatten)]
        options: FaultArgs,
    },
    /// Limit the bandwidth that each node has between two zones. Excess messages are queued
    Bandwidth {
        #[command(flatten)]
        pair: ZonePairArgs,
        /// Bandwidth, such as 20mbit, or `none`
        #[arg(value_parser = crate::bandwidth::parse)]
        rate: u64,
        #[command(flatten)]
        options: FaultArgs,
    },
    /// List the active faults
    List,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct FaultArgs {
    /// Apply the fault only to traffic from zone A to zone B
    #[arg(long)]
    pub(crate) one_way: bool,
    /// Undo the fault after this time, such as 30s, and restore the previous setting [default: no time limit]
    #[arg(long = "for", value_name = "DURATION", value_parser = parse::timeout)]
    pub(crate) lasts: Option<Duration>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct ZonePairArgs {
    /// First zone
    #[arg(value_parser = parse::name)]
    pub(crate) a: String,
    /// Second zone
    #[arg(value_parser = parse::name)]
    pub(crate) b: String,
}
