//! The mixes of reads and writes that the comparison measures, and the keys that they pick.

use rand::Rng;
use rand_distr::Zipf;

/// The exponent of YCSB's Zipf distribution.
const ZIPF_EXPONENT: f64 = 0.99;
/// A prime above any number of keys. Multiplying by it permutes the keys, so that the popular ones are not neighbours.
const SCRAMBLING_PRIME: u128 = (1 << 89) - 1;

/// The operations to measure.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Workload {
    /// Durable, replicated writes.
    Put,
    /// Reads of existing keys: linearizable in Meridian and etcd, from the primary in Redis.
    Get,
    /// YCSB workload A: 50% reads and 50% writes, of keys with a Zipf distribution.
    YcsbA,
    /// YCSB workload B: 95% reads and 5% writes, of keys with a Zipf distribution.
    YcsbB,
}

impl Workload {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::YcsbA => "YCSB A",
            Self::YcsbB => "YCSB B",
        }
    }

    /// Returns whether the next operation is a read.
    pub(super) fn picks_read(self, rng: &mut impl Rng) -> bool {
        rng.random_bool(match self {
            Self::Put => 0.0,
            Self::Get => 1.0,
            Self::YcsbA => 0.5,
            Self::YcsbB => 0.95,
        })
    }
}

/// Picks the numbers of a workload's keys.
pub(super) struct KeyPicker {
    keys: u64,
    /// The distribution of the keys' ranks, or `None` if all are equally likely.
    ranks: Option<Zipf<f64>>,
}

impl KeyPicker {
    pub(super) fn new(workload: Workload, keys: u64) -> Result<Self, String> {
        let is_skewed = matches!(workload, Workload::YcsbA | Workload::YcsbB);
        let ranks = is_skewed
            .then(|| Zipf::new(keys as f64, ZIPF_EXPONENT))
            .transpose();
        Ok(Self {
            keys,
            ranks: ranks.map_err(|error| format!("cannot pick among {keys} keys: {error}"))?,
        })
    }

    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "a rank is a whole number from 1 to `keys`"
    )]
    pub(super) fn pick(&self, rng: &mut impl Rng) -> u64 {
        let keys = u128::from(self.keys);
        match self.ranks {
            Some(ranks) => (rng.sample(ranks) as u128 * (SCRAMBLING_PRIME % keys) % keys) as u64,
            None => rng.random_range(0..self.keys),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::SmallRng;

    use super::*;

    #[test]
    fn ycsb_b_mostly_reads_and_favours_a_few_keys_but_reaches_all() {
        let (mut rng, picker) = (
            SmallRng::seed_from_u64(1),
            KeyPicker::new(Workload::YcsbB, 100).unwrap(),
        );
        let (mut picks, mut reads) = ([0; 100], 0);
        for _ in 0..10_000 {
            picks[usize::try_from(picker.pick(&mut rng)).unwrap()] += 1;
            reads += u32::from(Workload::YcsbB.picks_read(&mut rng));
        }
        picks.sort_unstable();
        // The most popular of 100 keys has a probability of 19%.
        assert!(
            picks[0] > 0 && (1750..2050).contains(&picks[99]),
            "{picks:?}"
        );
        assert!((9400..9600).contains(&reads), "{reads}");
    }

    #[test]
    fn skewed_workload_without_keys_is_rejected() {
        assert!(KeyPicker::new(Workload::YcsbA, 0).is_err());
    }
}
