//! The settings that tune a cluster to its wide-area network: read leases, regions and bandwidth
//! caps.
//!
//! They affect only latency and traffic. Nodes may therefore learn of a change in any order.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;
use serde::{Deserialize, Serialize};

use super::replication_policy::{Mode, Policy};
use super::setting_values::{SettingError, SettingValue, ZoneNames, choose};

/// The number of zones that `ReadLeases::All` supports. A follower obtains its lease from the leader
/// alone, and the two are a majority only of three voters.
pub const ALL_LEASES_ZONES: usize = 3;

/// Specifies which replicas of a `sync` keyspace may serve linearizable reads without a round trip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLeases {
    /// None of them. Reads do not depend on clock rates.
    #[default]
    Off,
    /// The leader of each shard.
    Leader,
    /// Every replica. Writes wait for all replicas that have recently served reads.
    All,
}

impl ReadLeases {
    /// All settings.
    pub const ALL: [Self; 3] = [Self::Off, Self::Leader, Self::All];

    /// Returns the setting's name in the API.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Off => "off",
            Self::Leader => "leader",
            Self::All => "all",
        }
    }

    /// Returns the strongest setting up to this one that `policy` supports.
    pub fn supported_by(self, policy: &Policy) -> Self {
        if policy.mode != Mode::Sync {
            Self::Off
        } else if self == Self::All && policy.zones.len() > ALL_LEASES_ZONES {
            Self::Leader
        } else {
            self
        }
    }
}

impl SettingValue for ReadLeases {
    fn parse(text: &str, _zones: &ZoneNames) -> Result<Self, SettingError> {
        choose(&Self::ALL, text, "off, leader or all")
    }

    fn print(self, _zones: &ZoneNames) -> String {
        self.name().to_owned()
    }
}

/// The regions of zones, and the bandwidth caps between zones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WanSettings {
    /// The name of the region of each zone that has one.
    pub regions: BTreeMap<ZoneId, String>,
    /// The maximum bulk traffic between two zones, in bits per second in each direction. The lower
    /// zone id comes first.
    pub bandwidth_caps: BTreeMap<(ZoneId, ZoneId), u64>,
}

impl WanSettings {
    /// Returns whether both zones are assigned to the same region.
    pub fn is_same_region(&self, one: ZoneId, other: ZoneId) -> bool {
        let region = self.regions.get(&one);
        region.is_some() && region == self.regions.get(&other)
    }

    /// Returns the cap on bulk traffic between two zones, in bits per second.
    pub fn bandwidth_cap(&self, one: ZoneId, other: ZoneId) -> Option<u64> {
        self.bandwidth_caps
            .get(&(one.min(other), one.max(other)))
            .copied()
    }
}
