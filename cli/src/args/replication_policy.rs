//! The replication policy options of `kv keyspace create` and `kv keyspace alter`.

use std::time::Duration;

use az::SaturatingAs;
use clap::{Args, ValueEnum};
use meridian_client::ReadLevel;
use meridian_client::proto::admin::v1 as wire;

use super::{SettingArgs, examples};
use crate::parse;

/// The replication mode of a keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Mode {
    /// A write is acknowledged once a Raft quorum that spans at least two zones has it. Needs three zones, or two and a witness
    Sync,
    /// Every zone accepts writes and replicates them in the background. Concurrent writes can conflict
    Async,
    /// One home zone accepts writes. The other zones serve read-only snapshots that are refreshed periodically
    Snapshot,
}

/// Which replicas a sync write waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum SyncAckPolicy {
    /// Wait for a majority of the replicas, in at least two zones
    Majority,
    /// Wait for a majority of the replicas, including at least one replica in every zone of the keyspace
    All,
}

/// How a keyspace with `--ack all` handles writes while a zone is unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnZoneLoss {
    /// Reject writes until every zone of the keyspace is reachable again
    Refuse,
    /// While a zone is unreachable, acknowledge a write once a majority of the replicas has it. The response is marked as degraded
    Degrade,
}

/// How a keyspace handles writes while the replication lag exceeds its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum OnLagBreach {
    /// Slow down new writes
    Throttle,
    /// Reject new writes with RATE_LIMITED
    Reject,
}

/// Which of several concurrently written values a read returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConflictPolicy {
    /// Return all concurrently written values (siblings) until a client resolves the conflict
    Siblings,
    /// Return only the newest value (last writer wins). The others are kept for the time set by --keep-losers
    Newest,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct PolicyArgs {
    /// Replication mode [default for a new keyspace: async]
    #[arg(long, value_enum)]
    pub(crate) mode: Option<Mode>,
    /// Zones that store the keyspace [default for a new keyspace: all zones except witness zones]
    #[arg(long, value_name = "ZONE,...", value_delimiter = ',', value_parser = parse::name)]
    pub(crate) zones: Vec<String>,
    /// In sync mode with two zones, the witness zone that breaks ties and stores writes while one of them is down [default: the
    /// cluster's only witness]
    #[arg(long, value_name = "ZONE", value_parser = parse::name)]
    pub(crate) witness: Option<String>,
    /// In sync mode, the replicas that must have a write before it is acknowledged [default: majority]
    #[arg(long, value_enum)]
    pub(crate) ack: Option<SyncAckPolicy>,
    /// With --ack all, or once the witness's log is full, how to handle writes while a zone is unreachable [default: refuse]
    #[arg(long, value_enum)]
    pub(crate) on_zone_loss: Option<OnZoneLoss>,
    /// In snapshot mode, the zone that accepts writes (by default the zone that receives this command). In sync mode, the preferred
    /// zone for Raft leaders
    #[arg(long, value_name = "ZONE", value_parser = parse::name)]
    pub(crate) home: Option<String>,
    /// In snapshot mode, the time between snapshots, from 100ms to 24h [default: 5s]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) interval: Option<Duration>,
    /// In async mode, the maximum replication lag between zones (at least 100ms). Above it, writes are throttled or rejected, as set by
    /// --on-breach [default: no limit]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) max_lag: Option<Duration>,
    /// How to handle writes while the replication lag exceeds --max-lag [default: throttle]
    #[arg(long, value_enum)]
    pub(crate) on_breach: Option<OnLagBreach>,
    /// Consistency of reads that do not set --level: linearizable, session, bounded:AGE, eventual or zones:N [default: linearizable]
    #[arg(long, value_name = "LEVEL", value_parser = parse::read_level)]
    pub(crate) read_level: Option<ReadLevel>,
    /// What a read returns after concurrent writes to the same key: all conflicting values, or only the newest [default: siblings]
    #[arg(long, value_enum)]
    pub(crate) conflicts: Option<ConflictPolicy>,
    /// With --conflicts newest, how long to keep the values that lose a conflict. During this time, `kv conflicts` lists them and `kv
    /// resolve` can restore them [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
    pub(crate) keep_losers: Option<Duration>,
    /// For sync: the replicas that serve linearizable reads without a round trip. With `all`, writes wait for every zone that reads.
    /// Leases assume that every node's clock runs within 5% of the true rate: a virtual machine whose clock is frozen with it can
    /// return stale values for 450 ms after it resumes [default: off]
    #[arg(long, value_parser = ["off", "leader", "all"])]
    pub(crate) read_leases: Option<String>,
    /// For async: where lists, sets and sorted sets may be popped. Two zones can pop the same element, so `anywhere` accepts duplicates [default: reject]
    #[arg(long, value_name = "reject|anywhere|zone:NAME")]
    pub(crate) pops: Option<String>,
}

#[derive(Clone, Debug, Args)]
#[command(after_help = examples::ALTER)]
pub(crate) struct AlterArgs {
    /// Keyspace name
    #[arg(value_parser = parse::name)]
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) policy: PolicyArgs,
    /// Remove the replication lag limit that was set with --max-lag
    #[arg(long, conflicts_with = "max_lag")]
    pub(crate) no_max_lag: bool,
    /// Split the shards into this many, a multiple of the current count; needs disk space for a second copy
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..), conflicts_with_all = [
        "mode", "zones", "witness", "ack", "on_zone_loss", "home", "interval", "max_lag", "on_breach", "no_max_lag",
        "read_level", "conflicts", "keep_losers", "read_leases", "pops", "cancel",
    ])]
    pub(crate) shards: Option<u32>,
    #[command(flatten)]
    pub(crate) settings: SettingArgs,
    /// Whether to keep keys and values out of relays, proxies and usage reports in the zones that do not store the keyspace. Give it
    /// again to add a zone to such a keyspace
    #[arg(long, value_name = "on|off", value_parser = clap::builder::BoolishValueParser::new(), hide_possible_values = true)]
    pub(crate) strict_zones: Option<bool>,
    /// Cancel a change that is still in progress
    #[arg(long, conflicts_with_all = [
        "mode", "zones", "witness", "ack", "on_zone_loss", "home", "interval", "max_lag", "on_breach", "no_max_lag",
        "read_level", "conflicts", "keep_losers", "read_leases", "pops", "SettingArgs", "strict_zones",
    ])]
    pub(crate) cancel: bool,
    /// Start the change and return immediately
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Maximum time to wait for the change to finish
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = parse::duration)]
    pub(crate) wait: Duration,
}

impl AlterArgs {
    pub(crate) fn named_settings(&self) -> std::collections::BTreeMap<String, String> {
        self.settings.to_wire(self.strict_zones)
    }

    /// Whether the command changes named settings and nothing else.
    pub(crate) fn has_only_settings(&self) -> bool {
        let has_policy = self.policy != PolicyArgs::default() || self.no_max_lag;
        !has_policy && self.shards.is_none() && !self.named_settings().is_empty()
    }
}

impl PolicyArgs {
    /// Converts the options to a protobuf policy. Options that were not given stay unset, so that
    /// the node chooses their values.
    pub(crate) fn to_wire(&self) -> wire::Policy {
        let (read_level, read_max_age_ms, read_zones) = read_level_fields(self.read_level);
        wire::Policy {
            mode: value_name(self.mode),
            zones: self.zones.clone(),
            witness: self.witness.clone().unwrap_or_default(),
            ack: value_name(self.ack),
            on_zone_loss: value_name(self.on_zone_loss),
            home: self.home.clone().unwrap_or_default(),
            interval_ms: millis(self.interval),
            max_lag_ms: millis(self.max_lag),
            on_breach: value_name(self.on_breach),
            epoch: 0,
            read_level: read_level.to_owned(),
            read_max_age_ms,
            read_zones,
            conflicts: value_name(self.conflicts),
            read_leases: self.read_leases.clone().unwrap_or_default(),
            pops: self.pops.clone().unwrap_or_default(),
            keep_losers_ms: self.keep_losers.map(|keep| millis(Some(keep))),
        }
    }
}

/// Returns the protobuf fields of a read level: its name, its maximum age in milliseconds and its
/// number of zones.
fn read_level_fields(level: Option<ReadLevel>) -> (&'static str, u64, u32) {
    match level {
        None | Some(ReadLevel::OfKeyspace) => ("", 0, 0),
        Some(ReadLevel::Linearizable) => ("linearizable", 0, 0),
        Some(ReadLevel::Session) => ("session", 0, 0),
        Some(ReadLevel::Bounded(age)) => ("bounded", millis(Some(age)), 0),
        Some(ReadLevel::Eventual) => ("eventual", 0, 0),
        Some(ReadLevel::Zones(zones)) => ("zones", 0, zones),
    }
}

fn value_name<T: ValueEnum>(choice: Option<T>) -> String {
    choice
        .and_then(|choice| choice.to_possible_value())
        .map(|value| value.get_name().to_owned())
        .unwrap_or_default()
}

/// Converts an optional duration to milliseconds, where 0 means unset. A duration under one
/// millisecond therefore becomes 1.
fn millis(duration: Option<Duration>) -> u64 {
    duration.map_or(0, |duration| {
        duration.as_millis().saturating_as::<u64>().max(1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_specified_options_are_sent() {
        let args = PolicyArgs {
            mode: Some(Mode::Sync),
            ack: Some(SyncAckPolicy::All),
            on_zone_loss: Some(OnZoneLoss::Degrade),
            ..PolicyArgs::default()
        };
        let wire = wire::Policy {
            mode: "sync".to_owned(),
            ack: "all".to_owned(),
            on_zone_loss: "degrade".to_owned(),
            ..wire::Policy::default()
        };
        assert_eq!(args.to_wire(), wire);
        assert_eq!(PolicyArgs::default().to_wire(), wire::Policy::default());
    }

    #[test]
    fn read_level_is_sent_with_its_age_or_zone_count() {
        let sent = |level| {
            let args = PolicyArgs {
                read_level: Some(level),
                ..PolicyArgs::default()
            };
            let sent = args.to_wire();
            (sent.read_level, sent.read_max_age_ms, sent.read_zones)
        };
        let bounded = ReadLevel::Bounded(Duration::from_millis(500));
        assert_eq!(sent(bounded), ("bounded".to_owned(), 500, 0));
        assert_eq!(sent(ReadLevel::Zones(2)), ("zones".to_owned(), 0, 2));
        assert_eq!(sent(ReadLevel::Eventual), ("eventual".to_owned(), 0, 0));
    }

    #[test]
    fn durations_are_sent_as_milliseconds_and_never_round_to_zero() {
        let interval = |interval| {
            let args = PolicyArgs {
                interval,
                ..PolicyArgs::default()
            };
            args.to_wire().interval_ms
        };
        assert_eq!(interval(Some(Duration::from_secs(5))), 5_000);
        assert_eq!(interval(Some(Duration::from_micros(1))), 1);
        assert_eq!(interval(None), 0);
    }
}
