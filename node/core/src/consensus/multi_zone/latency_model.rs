//! Predicts the latency of each zone's requests under each possible leader, and selects the leader's
//! zone from that.

use std::collections::BTreeMap;

use meridian_causal::ZoneId;

/// Minimum number of recent requests that a leadership transfer must speed up.
const REQUESTS_MIN: u64 = 4;

/// Replaces `REQUESTS_MIN` if the transfer slows other requests down. Smaller counts of equally busy
/// zones often differ by a factor of two.
const CONTESTED_REQUESTS_MIN: u64 = 32;

/// Minimum percentage by which a request must become faster to count as a gain. Smaller differences
/// may be measurement noise.
const GAIN_PERCENT_MIN: u64 = 10;

/// Factor by which the time that a transfer saves must exceed the time that it costs other zones.
/// It keeps leadership from oscillating.
const GAIN_TO_LOSS_MIN: u64 = 2;

/// Round-trip time below which the distance between zones does not determine latency.
const DISTANT_US_MIN: u64 = 10_000;

/// A class of requests whose latency depends on the leader's zone in the same way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum RequestPath {
    /// A write that the replica in the client's zone acknowledges.
    FollowerCommit,
    /// A write that the leader acknowledges.
    LeaderCommit,
    /// A read that needs no round trip in the leader's zone.
    LeaderLease,
}

/// The numbers of recent requests, by the client's zone and the request's path.
pub(super) type RequestCounts = BTreeMap<(ZoneId, RequestPath), u64>;

/// The round-trip times between the reachable zones of a group.
pub(super) struct LatencyModel {
    pub(super) zones: Vec<ZoneId>,
    /// The round-trip time for every ordered pair of `zones`, in microseconds.
    pub(super) round_trips_us: BTreeMap<(ZoneId, ZoneId), u64>,
    /// The number of zones that a commit needs.
    pub(super) majority: usize,
}

impl LatencyModel {
    /// Whether the zones are far enough apart for the model to apply.
    pub(super) fn has_distant_zones(&self) -> bool {
        self.round_trips_us.values().any(|us| *us >= DISTANT_US_MIN)
    }

    /// Returns the zone that should lead instead of `current`, if any. Among equally good zones, it
    /// prefers the one that would be best if all zones wrote.
    pub(super) fn better_leader(&self, current: ZoneId, counts: &RequestCounts) -> Option<ZoneId> {
        let candidates = self.zones.iter().copied();
        candidates
            .filter(|zone| self.is_improvement(current, *zone, counts))
            .min_by_key(|leader| {
                let observed = counts
                    .iter()
                    .map(|((zone, path), count)| count * self.latency_us(*leader, *zone, *path));
                let assumed = self.zones.iter().map(|zone| self.commit_us(*leader, *zone));
                observed.chain(assumed).sum::<u64>()
            })
    }

    /// Returns whether a move from `current` to `candidate` makes some of the requests clearly slower.
    pub(super) fn slows_any(
        &self,
        current: ZoneId,
        candidate: ZoneId,
        counts: &RequestCounts,
    ) -> bool {
        counts.iter().any(|((zone, path), count)| {
            let [before, after] =
                [current, candidate].map(|leader| self.latency_us(leader, *zone, *path));
            *count > 0
                && self.zones.contains(zone)
                && before * 100 < after * (100 - GAIN_PERCENT_MIN)
        })
    }

    fn is_improvement(&self, current: ZoneId, candidate: ZoneId, counts: &RequestCounts) -> bool {
        let (mut faster, mut gain_us, mut loss_us) = (0, 0, 0);
        let mut faster_min = REQUESTS_MIN;
        for ((zone, path), count) in counts
            .iter()
            .filter(|((zone, _), _)| self.zones.contains(zone))
        {
            let [before, after] =
                [current, candidate].map(|leader| self.latency_us(leader, *zone, *path));
            if after * 100 < before * (100 - GAIN_PERCENT_MIN) {
                faster += count;
                gain_us += count * (before - after);
            } else if *count > 0 && before * 100 < after * (100 - GAIN_PERCENT_MIN) {
                faster_min = CONTESTED_REQUESTS_MIN;
            }
            loss_us += count * after.saturating_sub(before);
        }
        faster >= faster_min && gain_us > loss_us * GAIN_TO_LOSS_MIN
    }

    fn latency_us(&self, leader: ZoneId, client: ZoneId, path: RequestPath) -> u64 {
        match path {
            RequestPath::FollowerCommit => self.commit_us(leader, client),
            RequestPath::LeaderCommit => {
                self.round_trip_us(client, leader) + self.commit_us(leader, leader)
            }
            RequestPath::LeaderLease if client == leader => 0,
            RequestPath::LeaderLease => self.commit_us(client, client),
        }
    }

    /// Returns the time for a write to travel from `client` to `leader`, on to a majority, and for
    /// their reports to reach `client`.
    fn commit_us(&self, leader: ZoneId, client: ZoneId) -> u64 {
        let via = |voter: &ZoneId| {
            self.round_trip_us(leader, *voter) + self.round_trip_us(*voter, client)
        };
        let mut paths: Vec<u64> = self.zones.iter().map(via).collect();
        paths.sort_unstable();
        let slowest = paths.get(self.majority - 1).copied().unwrap_or(0);
        self.round_trip_us(client, leader).midpoint(slowest)
    }

    fn round_trip_us(&self, from: ZoneId, to: ZoneId) -> u64 {
        self.round_trips_us.get(&(from, to)).copied().unwrap_or(0)
    }
}

#[cfg(test)]
mod tests {
    use super::RequestPath::{FollowerCommit, LeaderCommit, LeaderLease};
    use super::*;

    fn better_leader(current: u16, counts: &[(u16, RequestPath, u64)]) -> Option<u16> {
        let links = [(1, 2, 60_000), (2, 3, 100_000), (1, 3, 140_000)];
        let both_ways = links
            .into_iter()
            .flat_map(|(a, b, us)| [((ZoneId(a), ZoneId(b)), us), ((ZoneId(b), ZoneId(a)), us)]);
        let model = LatencyModel {
            zones: [1, 2, 3].map(ZoneId).into(),
            round_trips_us: both_ways.collect(),
            majority: 2,
        };
        let counts = counts
            .iter()
            .map(|(zone, path, count)| ((ZoneId(*zone), *path), *count));
        model
            .better_leader(ZoneId(current), &counts.collect())
            .map(|zone| zone.0)
    }

    #[test]
    fn central_zone_leads_even_if_the_farthest_zone_writes_little() {
        let counts = [(1, FollowerCommit, 1_000), (3, FollowerCommit, 5)];
        assert_eq!(
            [1, 2, 3].map(|zone| better_leader(zone, &counts)),
            [Some(2), None, Some(2)]
        );
    }

    #[test]
    fn requests_that_need_the_leader_attract_it_to_their_zone() {
        assert_eq!(better_leader(2, &[(3, LeaderCommit, 50)]), Some(3));
        assert_eq!(better_leader(2, &[(1, LeaderLease, 50)]), Some(1));
    }

    #[test]
    fn few_requests_take_the_leader_only_from_a_zone_without_any() {
        let leader =
            |own, other| better_leader(1, &[(1, LeaderCommit, own), (2, LeaderCommit, other)]);
        assert_eq!(
            [leader(0, 9), leader(3, 9), leader(30, 90)],
            [Some(2), None, Some(2)]
        );
    }

    #[test]
    fn leader_stays_without_a_clear_gain() {
        assert_eq!(better_leader(1, &[]), None);
        assert_eq!(
            better_leader(1, &[(3, FollowerCommit, REQUESTS_MIN - 1)]),
            None
        );
        assert_eq!(
            better_leader(1, &[(1, LeaderLease, 50), (2, LeaderLease, 90)]),
            None
        );
    }
}
