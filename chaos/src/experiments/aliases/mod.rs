//! The commands that stand for built-in experiments on local processes. Their flags fill in an experiment file, and their defaults
//! give the built-in experiment of the same name.

mod definitions;
mod flags;

use clap::Parser;

use super::real::NodeOptions;
use flags::CommonFlags;

const NAMES: [&str; 8] = [
    "local",
    "bank",
    "watch",
    "locks",
    "cache",
    "mirrors",
    "redis",
    "redis-reads",
];

/// A built-in experiment with its flags.
#[derive(Clone, Debug, Parser)]
pub enum Alias {
    /// Kill local node processes under load, and check that no acknowledged write is lost.
    Local(flags::LocalFlags),
    /// Run bank transfers while local node processes are killed, and check that the total balance stays constant.
    Bank(flags::BankFlags),
    /// Check that a watch delivers every change exactly once and in order while leaders are killed.
    Watch(flags::WatchFlags),
    /// Test fencing tokens: several processes compete for a lease, and some are paused while they hold it.
    Locks(flags::LocksFlags),
    /// Measure the staleness of a client cache during writes, a network partition and a node restart.
    Cache(flags::CacheFlags),
    /// Kill a mirror during transfers, and check that it never serves a partial snapshot.
    Mirrors(flags::MirrorsFlags),
    /// Send Redis commands while leaders are killed and partitioned, and check that each takes effect at most once.
    Redis(flags::RedisFlags),
    /// Read several keys at once through the Redis port, in every mode and through alters, and check that each read sees a real state.
    RedisReads(flags::RedisReadsFlags),
}

impl Alias {
    /// Returns each command without flags.
    pub(super) fn defaults() -> impl Iterator<Item = Self> {
        NAMES
            .into_iter()
            .map(|name| Self::parse_from(["kv-chaos", name]))
    }

    pub(super) const fn name(&self) -> &'static str {
        match self {
            Self::Local(_) => "local",
            Self::Bank(_) => "bank",
            Self::Watch(_) => "watch",
            Self::Locks(_) => "locks",
            Self::Cache(_) => "cache",
            Self::Mirrors(_) => "mirrors",
            Self::Redis(_) => "redis",
            Self::RedisReads(_) => "redis-reads",
        }
    }

    pub(super) const fn common(&self) -> &CommonFlags {
        match self {
            Self::Local(flags) => &flags.common,
            Self::Bank(flags) => &flags.common,
            Self::Watch(flags) => &flags.common,
            Self::Locks(flags) => &flags.common,
            Self::Cache(flags) => &flags.common,
            Self::Mirrors(flags) => &flags.common,
            Self::Redis(flags) => &flags.common,
            Self::RedisReads(flags) => &flags.common,
        }
    }

    /// Returns the experiment file.
    pub(super) fn definition(&self) -> Result<String, String> {
        Ok(match self {
            Self::Local(flags) => definitions::local(flags),
            Self::Bank(flags) => definitions::bank(flags),
            Self::Watch(flags) => definitions::watch(flags),
            Self::Locks(flags) => definitions::locks(flags),
            Self::Cache(flags) => definitions::cache(flags)?,
            Self::Mirrors(flags) => definitions::mirrors(flags)?,
            Self::Redis(flags) => definitions::redis(flags),
            Self::RedisReads(flags) => definitions::redis_reads(flags)?,
        })
    }

    pub(super) fn node_options(&self) -> NodeOptions {
        let common = self.common();
        let mut options = NodeOptions {
            program: common.node_bin.clone(),
            core_threads: common.core_threads,
            log_dir: common.keep.clone(),
            ..NodeOptions::default()
        };
        match self {
            Self::Local(flags) => options.ignores_fsync = flags.deaf,
            Self::Mirrors(_) => options.core_threads = common.core_threads.or(Some(2)),
            Self::Redis(flags) => options.bug.clone_from(&flags.bug),
            Self::RedisReads(flags) => options.bug.clone_from(&flags.bug),
            Self::Bank(_) | Self::Watch(_) | Self::Locks(_) | Self::Cache(_) => {}
        }
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::experiments::file;

    fn count_faults(command: &str) -> Result<usize, String> {
        let alias = Alias::try_parse_from(format!("kv-chaos {command}").split(' '))
            .map_err(|error| error.to_string())?;
        let experiment =
            file::parse("", &alias.definition()?).map_err(|error| error.to_string())?;
        Ok(experiment.faults.len())
    }

    #[test]
    fn every_command_defines_an_experiment_with_the_requested_faults() {
        let counts = NAMES.map(|name| count_faults(name).unwrap());
        assert_eq!(counts, [20, 36, 20, 0, 2, 50, 70, 4]);
        assert_eq!(count_faults("local --kills 1 --cluster 1x5"), Ok(1));
        assert_eq!(count_faults("locks --ttl 2s --cluster 3x1"), Ok(0));
        assert_eq!(count_faults("redis --kills 0 --partitions 3"), Ok(3));
    }

    #[test]
    fn invalid_flags_are_rejected() {
        for (command, expected) in [
            ("locks --ttl soon", "invalid duration"),
            ("locks --ttl 0", "ttl-ms: 0 is not between"),
            ("cache --seconds 1", "--seconds is too short"),
            ("mirrors --delays-ms 1,2", "needs three values"),
            ("bank --minutes 61", "at most one hour"),
        ] {
            let error = count_faults(command).unwrap_err();
            assert!(error.contains(expected), "{command}: {error}");
        }
    }
}
