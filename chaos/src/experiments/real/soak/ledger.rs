//! The values that the keys of one client may have. Its size depends on the keys, not on the length of the run.
//!
//! Only that client writes the keys, one write at a time. A key therefore has its last acknowledged write, or a
//! *doubtful* one: a write that failed with an unknown outcome, or that its mode allows a wiped zone to lose.

use std::collections::BTreeMap;

/// A doubtful write cannot take effect this long after it was sent, which is twice the longest deadline.
const DOUBT_SECONDS: u32 = 120;

/// The TTL starts when the write is applied, at most one client timeout after it was sent.
const EXPIRY_MARGIN_SECONDS: u32 = 10;

/// A write. The default is the value that is loaded first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct LedgerWrite {
    /// The number from which the value is derived.
    pub(super) version: u32,
    /// The earliest second of the run at which the value expires, or 0 without a TTL.
    pub(super) expires_at: u32,
}

impl LedgerWrite {
    /// Nothing is written with this version, and the key may be absent from the first second.
    pub(super) const DELETE: Self = Self {
        version: u32::MAX,
        expires_at: 1,
    };
}

#[derive(Debug)]
pub(super) struct Ledger {
    acknowledged: Vec<LedgerWrite>,
    /// The doubtful writes of a key, each with its second.
    doubtful: BTreeMap<usize, Vec<(LedgerWrite, u32)>>,
}

impl Ledger {
    pub(super) fn new(keys: usize) -> Self {
        Self {
            acknowledged: vec![LedgerWrite::default(); keys],
            doubtful: BTreeMap::new(),
        }
    }

    pub(super) fn key_count(&self) -> usize {
        self.acknowledged.len()
    }

    pub(super) fn acknowledge(&mut self, key: usize, write: LedgerWrite, now: u32) {
        if let Some(last) = self.acknowledged.get_mut(key) {
            *last = write;
        }
        if self
            .doubtful
            .get(&key)
            .is_some_and(|writes| writes.iter().all(|(_, at)| at + DOUBT_SECONDS < now))
        {
            self.doubtful.remove(&key);
        }
    }

    pub(super) fn doubt(&mut self, key: usize, write: LedgerWrite, now: u32) {
        self.doubtful.entry(key).or_default().push((write, now));
    }

    /// Checks the versions that a read between the seconds `from` and `to` has returned.
    pub(super) fn check(
        &self,
        key: usize,
        versions: &[u32],
        from: u32,
        to: u32,
    ) -> Result<(), String> {
        let doubtful = self
            .doubtful
            .get(&key)
            .into_iter()
            .flatten()
            .map(|(write, _)| write);
        let allowed = self.acknowledged.get(key).into_iter().chain(doubtful);

        let may_be_absent = allowed
            .clone()
            .any(|write| (1..=to).contains(&write.expires_at));
        let may_be_live = |version: &u32| {
            allowed.clone().any(|write| {
                write.version == *version
                    && (write.expires_at == 0 || from <= write.expires_at + EXPIRY_MARGIN_SECONDS)
            })
        };
        if versions.iter().all(may_be_live) && (may_be_absent || !versions.is_empty()) {
            return Ok(());
        }
        Err(format!(
            "has the versions {versions:?}, but only these writes are possible: {:?}",
            allowed.collect::<Vec<_>>()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(version: u32) -> LedgerWrite {
        LedgerWrite {
            version,
            expires_at: 0,
        }
    }

    /// Returns whether the key may be absent, and whether it may have the versions 0, 1 and 2.
    fn allowed(ledger: &Ledger, now: u32) -> [bool; 4] {
        [&[][..], &[0], &[1], &[2]].map(|versions| ledger.check(0, versions, now, now).is_ok())
    }

    #[test]
    fn lost_write_and_resurrected_value_are_found() {
        let mut ledger = Ledger::new(1);
        ledger.acknowledge(0, put(1), 1);
        assert_eq!(allowed(&ledger, 1), [false, false, true, false]);
        assert!(ledger.check(0, &[0, 1], 1, 1).is_err());

        ledger.acknowledge(0, LedgerWrite::DELETE, 1);
        assert_eq!(allowed(&ledger, 1), [true, false, false, false]);
    }

    #[test]
    fn value_expires_neither_early_nor_never() {
        let mut ledger = Ledger::new(1);
        ledger.acknowledge(
            0,
            LedgerWrite {
                version: 1,
                expires_at: 20,
            },
            10,
        );
        assert_eq!(allowed(&ledger, 19), [false, false, true, false]);
        assert_eq!(allowed(&ledger, 40), [true, false, false, false]);
    }

    #[test]
    fn doubtful_write_is_allowed_until_a_much_later_one_is_acknowledged() {
        let mut ledger = Ledger::new(1);
        ledger.doubt(0, put(1), 1);
        assert_eq!(allowed(&ledger, 500), [false, true, true, false]);

        ledger.acknowledge(0, put(2), 500);
        assert_eq!(allowed(&ledger, 500), [false, false, false, true]);
    }
}
