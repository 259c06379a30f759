//! What the caller of a run fixes.

use meridian_core::catalog::Mode;
use meridian_core::config::PlantedBugs;

use super::Topology;

/// What the caller fixes; the seed draws the rest.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed.
    pub seed: u64,
    /// Simulated seconds of load and faults.
    pub seconds: u64,
    /// The size of the world; the seed picks when absent.
    pub topology: Option<Topology>,
    /// How the keyspace is replicated.
    pub mode: Mode,
    /// Whether the keyspace is altered in the run.
    pub alters: Alters,
    /// Whether nodes come and go in the run.
    pub members: Alters,
    /// Whether a client makes backups in the run, and the newest is restored at its end.
    pub backups: Alters,
    /// Whether a zone is lost for good in the run, and retired.
    pub retires: Alters,
    /// Whether a client of each zone keeps what it has read until it is told of a change.
    pub caches: Alters,
    /// Whether bytes of value files are flipped in the run.
    pub corruption: Alters,
    /// Bugs planted in every core.
    pub planted: PlantedBugs,
}

/// Whether something happens in a run: that the keyspace is altered, and mirrors are promoted where it has any; that nodes come and go;
/// that backups are made; that a zone is lost for good; that clients have caches; that value files are damaged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Alters {
    /// The seed says.
    #[default]
    BySeed,
    /// It does.
    Always,
    /// It does not.
    Never,
}

impl Alters {
    /// Whether it happens, where the seed says this.
    pub const fn or(self, by_seed: bool) -> bool {
        match self {
            Self::BySeed => by_seed,
            Self::Always => true,
            Self::Never => false,
        }
    }

    /// Its name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::BySeed => "by-seed",
            Self::Always => "always",
            Self::Never => "never",
        }
    }
}

impl std::str::FromStr for Alters {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let all = [Self::BySeed, Self::Always, Self::Never];
        let found = all.into_iter().find(|one| one.name() == text);
        found.ok_or_else(|| format!("unknown value {text:?}, expected by-seed, always or never"))
    }
}
