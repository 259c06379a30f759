//! A summary of a key's live versions, with which the simulator's checkers compare copies of it.

use meridian_causal::{Dot, SiblingSet};

/// The live versions of one key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LiveVersions {
    dots: Vec<Dot>,
    /// The digest of all siblings with their values. `None` if a value was unreadable.
    digest: Option<[u8; 16]>,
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
            dots: live.map(|sibling| sibling.dot).collect(),
            digest: None,
        })
    }

    /// Whether the summary covers the values.
    pub const fn has_values(&self) -> bool {
        self.digest.is_some()
    }

    /// Whether two copies of a key have the same versions. Their values are compared too, unless one
    /// copy could not read them.
    pub fn are_equal(first: Option<&Self>, second: Option<&Self>) -> bool {
        let (Some(first), Some(second)) = (first, second) else {
            return first == second;
        };
        match first.digest.zip(second.digest) {
            Some((first, second)) => first == second,
            None => first.dots == second.dots,
        }
    }
}
