//! Determines from the responses alone whether a transaction's reads are consistent, which saves a
//! validation request.
//!
//! With each key, a node returns the interval of Raft log indexes during which the key was
//! unchanged. If the intervals of keys in one shard overlap, the keys had those values at the same
//! index. In all other cases (several shards, a range, a key without a record, or a change between
//! the reads), the earlier reads must be validated.

use meridian_proto::kv::v1 as wire;

/// The range of Raft log indexes during which every key that a transaction has read was unchanged.
/// If there is such a range, the reads are consistent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) enum ReadInterval {
    /// No key has been read.
    #[default]
    NoReads,
    /// All reads are from one shard and are valid throughout this interval of its Raft log.
    Span(wire::HeldSpan),
    /// No common range of log indexes is known, so the reads need a validation request.
    Unknown,
}

impl ReadInterval {
    /// Narrows this range of Raft log indexes to those at which another read was also valid. `span`
    /// is the range that the node reported for that read, if any.
    pub(super) fn intersect(&mut self, span: Option<wire::HeldSpan>) {
        let Some(span) = span.filter(|span| span.from <= span.through) else {
            *self = Self::Unknown;
            return;
        };
        *self = match self {
            Self::NoReads => Self::Span(span),
            Self::Span(current) if (current.shard, current.log) == (span.shard, span.log) => {
                let from = current.from.max(span.from);
                let through = current.through.min(span.through);
                let overlap = wire::HeldSpan {
                    shard: span.shard,
                    from,
                    through,
                    log: span.log,
                };
                if from <= through {
                    Self::Span(overlap)
                } else {
                    Self::Unknown
                }
            }
            Self::Span(_) | Self::Unknown => Self::Unknown,
        };
    }

    /// Returns whether all of the transaction's reads were valid at one Raft log index, so that
    /// they need no validation request.
    pub(super) const fn proves_consistency(&self) -> bool {
        !matches!(self, Self::Unknown)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_consistent(spans: &[Option<(u32, u64, u64)>]) -> bool {
        let mut interval = ReadInterval::default();
        for span in spans {
            interval.intersect(span.map(|(shard, from, through)| wire::HeldSpan {
                shard,
                from,
                through,
                log: 7,
            }));
        }
        interval.proves_consistency()
    }

    #[test]
    fn overlapping_intervals_of_one_shard_prove_consistency() {
        assert!(is_consistent(&[]));
        assert!(is_consistent(&[
            Some((3, 5, 9)),
            Some((3, 1, 12)),
            Some((3, 9, 20))
        ]));
    }

    #[test]
    fn disjoint_intervals_prove_nothing_regardless_of_later_reads() {
        assert!(!is_consistent(&[Some((3, 5, 9)), Some((3, 10, 12))]));
        assert!(!is_consistent(&[
            Some((3, 5, 9)),
            Some((3, 10, 12)),
            Some((3, 1, 40))
        ]));
        // The first two intervals overlap, and so do the last two, but no index is in all three.
        assert!(!is_consistent(&[
            Some((3, 1, 5)),
            Some((3, 4, 9)),
            Some((3, 6, 9))
        ]));
    }

    #[test]
    fn intervals_from_different_logs_of_a_shard_prove_nothing() {
        let mut interval = ReadInterval::default();
        for log in [7, 8] {
            interval.intersect(Some(wire::HeldSpan {
                shard: 3,
                from: 5,
                through: 9,
                log,
            }));
        }
        assert!(!interval.proves_consistency());
    }

    #[test]
    fn different_shards_absent_keys_and_inverted_intervals_prove_nothing() {
        assert!(!is_consistent(&[Some((3, 5, 9)), Some((4, 5, 9))]));
        assert!(!is_consistent(&[Some((3, 5, 9)), None]));
        assert!(!is_consistent(&[Some((3, 9, 5))]));
    }
}
