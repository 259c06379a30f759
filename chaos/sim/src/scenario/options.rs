//! The options that the caller specifies for a run.

use clap::ValueEnum;
use meridian_core::catalog::Mode;
use meridian_core::config::InjectedBugs;

use super::Topology;

/// The parameters of a run that the caller specifies. The seed determines all others.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// The random seed.
    pub seed: u64,
    /// The duration of load and faults, in simulated seconds.
    pub seconds: u64,
    /// The size of the cluster. If `None`, the seed determines it.
    pub topology: Option<Topology>,
    /// The replication mode of the keyspace.
    pub mode: Mode,
    /// Whether the keyspace's replication policy is changed during the run.
    pub alters: ScenarioToggle,
    /// Whether nodes are added and removed during the run.
    pub members: ScenarioToggle,
    /// Whether a client takes backups during the run, and the newest one is restored at the end.
    pub backups: ScenarioToggle,
    /// Whether a zone is permanently lost during the run and then retired.
    pub retires: ScenarioToggle,
    /// Whether each zone has clients, one per shard, that cache their reads until they receive an
    /// invalidation.
    pub caches: ScenarioToggle,
    /// Whether bytes in value log files (which store large values) are flipped during the run.
    pub corruption: ScenarioToggle,
    /// Whether nodes stay down for so long that the cluster replaces them.
    pub deaths: ScenarioToggle,
    /// Whether the keyspace's shards are split.
    pub splits: ScenarioToggle,
    /// Whether the run has read leases, regions, fast clocks and the faults that they are sensitive to.
    pub wan: ScenarioToggle,
    /// Whether the run has no faults and no operator, lasts longer, and must come to rest.
    pub steady: ScenarioToggle,
    /// Whether the faults may end after one of them has struck at a mark.
    pub early_end: ScenarioToggle,
    /// Whether the nodes serve linearizable gets by the round.
    pub get_rounds: ScenarioToggle,
    /// Whether the run has the optional client features, such as bounds and retries. By seed, each is drawn separately.
    pub features: ScenarioToggle,
    /// The kind of run.
    pub kind: ScenarioKind,
    /// The deliberate bugs that are enabled on every node, to verify that the checkers detect them.
    pub injected_bugs: InjectedBugs,
}

impl RunOptions {
    /// Returns the options of an ordinary run without any optional part or injected bug.
    pub fn plain(seed: u64, seconds: u64, mode: Mode) -> Self {
        Self {
            seed,
            seconds,
            topology: None,
            mode,
            alters: ScenarioToggle::Never,
            members: ScenarioToggle::Never,
            backups: ScenarioToggle::Never,
            retires: ScenarioToggle::Never,
            caches: ScenarioToggle::Never,
            corruption: ScenarioToggle::Never,
            deaths: ScenarioToggle::Never,
            splits: ScenarioToggle::Never,
            wan: ScenarioToggle::Never,
            steady: ScenarioToggle::Never,
            early_end: ScenarioToggle::Never,
            get_rounds: ScenarioToggle::Never,
            features: ScenarioToggle::Never,
            kind: ScenarioKind::Ordinary,
            injected_bugs: InjectedBugs::default(),
        }
    }
}

/// The kind of cluster that a run simulates, and what happens to it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ScenarioKind {
    /// Every zone stores data, and a majority of the zones survives.
    #[default]
    Ordinary,
    /// Two zones store a sync keyspace, and the third zone is its witness.
    Witness,
    /// Most zones are lost, and an operator recovers the cluster from the others.
    Disaster,
    /// Like `ordinary`, with sets, sorted sets and lists, and with maps that count as large from a few fields on.
    Collections,
    /// A zone behind a narrow link has an outage, and must catch up while writes continue.
    CatchUp,
    /// One zone is destroyed while its transactions replicate, and is retired or rebuilt.
    ZoneLoss,
    /// Many shards rest, and then a fault strikes while no request arrives.
    Idle,
    /// Watchers move between zones, through splits, alters, partitions and the loss of a zone.
    Feed,
}

impl ScenarioKind {
    /// Returns the name of this value on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Ordinary => "ordinary",
            Self::Witness => "witness",
            Self::Disaster => "disaster",
            Self::Collections => "collections",
            Self::CatchUp => "catch-up",
            Self::ZoneLoss => "zone-loss",
            Self::Idle => "idle",
            Self::Feed => "feed",
        }
    }
}

/// Whether an optional part of a scenario occurs in a run: always, never, or as the seed decides.
///
/// The optional parts are changes of the replication policy (including promotions, if the keyspace
/// has mirrors), membership changes, backups, the loss of a node or a zone, client caches, and the
/// corruption of value log files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ScenarioToggle {
    /// The seed decides whether this part of the scenario occurs.
    #[default]
    BySeed,
    /// This part of the scenario occurs in every run.
    Always,
    /// This part of the scenario occurs in no run.
    Never,
}

impl ScenarioToggle {
    /// Returns whether the part of the scenario that this value controls occurs, given the seed's
    /// random choice `by_seed`.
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

impl std::str::FromStr for ScenarioToggle {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::BySeed, Self::Always, Self::Never];
        let found = all.into_iter().find(|value| value.name() == text);
        found.ok_or_else(|| format!("unknown value {text:?}, expected by-seed, always or never"))
    }
}
