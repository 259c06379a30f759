//! A summary of a key's live versions, with which the simulator's checkers compare copies of it.

use meridian_causal::{Dot, SiblingSet};

/// The live versions of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveVersions {
    /// The dot and the expiry time of each version.
    versions: Vec<(Dot, Option<u64>)>,
    /// The digest of all siblings with their values. `None` if a value was unreadable.
    digest: Option<[u8; 16]>,
    /// For a map with a TTL, its expiry time and its digest afterwards. Fields that the TTL does not cover remain.
    after_expiry: Option<(u64, [u8; 16])>,
}

impl LiveVersions {
    /// Summarizes `set`. Returns `None` if it has no live version.
    pub fn new(key: &[u8], set: &SiblingSet) -> Option<Self> {
        Self::without_values(set).map(|versions| Self {
            digest: set.digest(key),
            ..versions
        })
    }

    /// Like [`LiveVersions::new`], for a set that has placeholders instead of some values.
    pub fn without_values(set: &SiblingSet) -> Option<Self> {
        let siblings = set.siblings().iter();
        let live = siblings.filter(|sibling| sibling.is_live());
        set.has_live().then(|| Self {
            versions: live.map(|one| (one.dot, one.expires_at_ms)).collect(),
            digest: None,
            after_expiry: None,
        })
    }

    /// Adds what remains of the key at its expiry time `at_ms`.
    pub(crate) fn with_remainder(self, key: &[u8], at_ms: u64, remainder: &SiblingSet) -> Self {
        Self {
            after_expiry: remainder.digest(key).map(|digest| (at_ms, digest)),
            ..self
        }
    }

    /// Whether the summary covers the values.
    pub const fn has_values(&self) -> bool {
        self.digest.is_some()
    }

    fn dots(&self) -> impl Iterator<Item = Dot> {
        self.versions.iter().map(|(dot, _)| *dot)
    }

    /// Whether `read` lacks some of these versions or fields, all of which are due at `now_ms`, and has no others.
    pub fn expires_to(&self, read: Option<&Self>, now_ms: u64) -> bool {
        let remainder = self.after_expiry.filter(|(at_ms, _)| *at_ms <= now_ms);
        if remainder.is_some_and(|(_, digest)| read.is_some_and(|read| read.digest == Some(digest)))
        {
            return true;
        }

        let read: Vec<Dot> = read.iter().flat_map(|read| read.dots()).collect();
        let remaining = self.versions.iter().filter(|(dot, expires_at_ms)| {
            read.contains(dot) || expires_at_ms.is_none_or(|at_ms| at_ms > now_ms)
        });
        read.len() < self.versions.len() && remaining.map(|(dot, _)| dot).eq(&read)
    }

    /// Whether two copies of a key have the same versions. Their values are compared too, unless one
    /// copy could not read them.
    pub fn are_equal(first: Option<&Self>, second: Option<&Self>) -> bool {
        let (Some(first), Some(second)) = (first, second) else {
            return first == second;
        };
        match first.digest.zip(second.digest) {
            Some((first, second)) => first == second,
            None => first.dots().eq(second.dots()),
        }
    }
}
