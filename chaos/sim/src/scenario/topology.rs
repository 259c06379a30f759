//! The size of a simulated cluster.

use meridian_core::catalog::Mode;

/// The number of zones and the number of nodes per zone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topology {
    /// The number of zones.
    pub zones: u16,
    /// The number of nodes in each zone.
    pub nodes_per_zone: u16,
}

impl Topology {
    /// Three zones with one node each.
    pub const THREE_BY_ONE: Self = Self {
        zones: 3,
        nodes_per_zone: 1,
    };
    /// Three zones with three nodes each.
    pub const THREE_BY_THREE: Self = Self {
        zones: 3,
        nodes_per_zone: 3,
    };
    /// Three zones with five nodes each. No node has a replica of every shard.
    pub const THREE_BY_FIVE: Self = Self {
        zones: 3,
        nodes_per_zone: 5,
    };
    /// One zone with three nodes.
    pub const ONE_BY_THREE: Self = Self {
        zones: 1,
        nodes_per_zone: 3,
    };
    /// Three zones with four nodes each.
    pub const THREE_BY_FOUR: Self = Self {
        zones: 3,
        nodes_per_zone: 4,
    };
    /// Five zones with one node each.
    pub const FIVE_BY_ONE: Self = Self {
        zones: 5,
        nodes_per_zone: 1,
    };
    /// One zone with five nodes.
    pub const ONE_BY_FIVE: Self = Self {
        zones: 1,
        nodes_per_zone: 5,
    };

    /// Returns this topology, or a three-zone topology if `mode` needs several zones and this one
    /// has only one.
    pub fn for_mode(self, mode: Mode) -> Self {
        match mode {
            Mode::Sync | Mode::Snapshot if self.zones == 1 => Self::THREE_BY_ONE,
            Mode::Async | Mode::Sync | Mode::Snapshot => self,
        }
    }

    /// Returns the total number of nodes.
    pub fn nodes(self) -> usize {
        usize::from(self.zones) * usize::from(self.nodes_per_zone)
    }

    /// Returns the index of the zone that contains `node`. Both indexes are zero-based.
    pub fn zone_of(self, node: usize) -> usize {
        node.checked_div(usize::from(self.nodes_per_zone))
            .unwrap_or(0)
    }

    /// Returns the indexes of the nodes in `zone`. All indexes are zero-based.
    pub fn nodes_of(self, zone: usize) -> std::ops::Range<usize> {
        let size = usize::from(self.nodes_per_zone);
        zone * size..(zone + 1) * size
    }
}

impl std::fmt::Display for Topology {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}x{}", self.zones, self.nodes_per_zone)
    }
}

impl std::str::FromStr for Topology {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "3x1" => Ok(Self::THREE_BY_ONE),
            "3x3" => Ok(Self::THREE_BY_THREE),
            "3x4" => Ok(Self::THREE_BY_FOUR),
            "3x5" => Ok(Self::THREE_BY_FIVE),
            "5x1" => Ok(Self::FIVE_BY_ONE),
            "1x3" => Ok(Self::ONE_BY_THREE),
            "1x5" => Ok(Self::ONE_BY_FIVE),
            other => Err(format!(
                "unknown topology {other:?}, expected 3x1, 3x3, 3x4, 3x5, 5x1, 1x3 or 1x5"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_error_names_the_unknown_topology() {
        assert!("5x5".parse::<Topology>().unwrap_err().contains("5x5"));
    }

    #[test]
    fn nodes_are_numbered_zone_by_zone() {
        let topology = Topology::THREE_BY_THREE;
        assert_eq!(topology.nodes(), 9);
        assert_eq!(topology.zone_of(5), 1);
        assert_eq!(topology.nodes_of(2), 6..9);
    }
}
