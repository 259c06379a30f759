//! The options that the caller specifies for a run.

use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;

use super::Topology;

/// The parameters of a run that the caller specifies. The seed determines all others.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The random seed.
    pub seed: u64,
    /// The duration of load and faults, in simulated seconds.
    pub seconds: u64,
    /// The size of the cluster. If `None`, the seed determines it.
    pub topology: Option<Topology>,
    /// The replication mode of the keyspace.
    pub mode: Mode,
    /// Whether the keyspace is altered during the run.
    pub alters: Occurrence,
    /// Whether nodes are added and removed during the run.
    pub members: Occurrence,
    /// Whether a client takes backups during the run, and the newest one is restored at the end.
    pub backups: Occurrence,
    /// Whether a zone is permanently lost during the run and then retired.
    pub retires: Occurrence,
    /// Whether one client in each zone caches its reads until it receives an invalidation.
    pub caches: Occurrence,
    /// Whether bytes in value files are flipped during the run.
    pub corruption: Occurrence,
    /// The bugs that are injected into every core.
    pub injected_bugs: InjectedBugs,
}

/// Whether an optional part of a scenario occurs in a run: always, never, or as the seed decides.
///
/// The optional parts are alters (including promotions, if the keyspace has mirrors), membership
/// changes, backups, the permanent loss of a zone, client caches, and the corruption of value
/// files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Occurrence {
    /// The seed decides.
    #[default]
    BySeed,
    /// It occurs in every run.
    Always,
    /// It occurs in no run.
    Never,
}

impl Occurrence {
    /// Returns whether the optional part occurs, given the seed's decision.
    pub const fn resolve(self, by_seed: bool) -> bool {
        match self {
            Self::BySeed => by_seed,
            Self::Always => true,
            Self::Never => false,
        }
    }

    /// Returns the name of this value on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BySeed => "by-seed",
            Self::Always => "always",
            Self::Never => "never",
        }
    }
}

impl std::str::FromStr for Occurrence {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::BySeed, Self::Always, Self::Never];
        let found = all.into_iter().find(|value| value.name() == text);
        found.ok_or_else(|| format!("unknown value {text:?}, expected by-seed, always or never"))
    }
}
