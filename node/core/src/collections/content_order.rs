//! Orders the long members of a sorted set by their whole content.
//!
//! The sort key of a long member has its score, its start and its hash. Members that agree in the first
//! two form a *tie*: they have consecutive ranks, but are stored in the order of their hashes. An
//! operation loads and sorts a tie only if one of its bounds lies within the tie.

use std::ops::Range;

use bytes::Bytes;
use meridian_causal::{INLINE_BYTES_MAX, StoredMember, member_suffix};

use super::draft::{missing_member, rank_count};
use super::{Draft, MemberSource};
use crate::error::Error;
use crate::limits::{TIED_MEMBERS_BYTES_MAX, TIED_MEMBERS_MAX};

/// The length of the part of a sort key that the members of a tie share.
const TIE_BYTES: usize = size_of::<u64>() + INLINE_BYTES_MAX;

/// A member of a tie. It sorts by its content.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct TiedMember {
    content: Bytes,
    sort_key: Bytes,
}

/// Returns the prefix that identifies the tie of a long member, or `None` for a short member.
fn tie_prefix(sort_key: &[u8]) -> Option<&[u8]> {
    sort_key
        .get(..TIE_BYTES)
        .filter(|_| sort_key.len() > TIE_BYTES)
}

impl<S: MemberSource> Draft<S> {
    /// Returns the sort keys of the members with these ranks, in any order.
    pub(super) fn select(&mut self, ranks: Range<u64>) -> Result<Vec<Bytes>, Error> {
        let stored = self.sort_keys(ranks.clone())?;
        if !self.order.is_enabled {
            return Ok(stored);
        }

        let mut selected = Vec::with_capacity(stored.len());
        for run in stored.chunk_by(|one, next| tie_prefix(one) == tie_prefix(next)) {
            let first = ranks.start + selected.len() as u64;
            let is_at_bound = first == ranks.start || first + run.len() as u64 == ranks.end;
            let prefix = run.first().and_then(|key| tie_prefix(key));
            let tie = prefix
                .filter(|_| is_at_bound)
                .map(|prefix| self.tie_ranks(prefix));
            match tie.transpose()? {
                Some(tie) if rank_count(&tie) > run.len() => {
                    let skipped = rank_count(&(tie.start..first));
                    let members = self.sorted_tie(tie)?.into_iter().skip(skipped);
                    selected.extend(members.take(run.len()).map(|member| member.sort_key));
                }
                Some(_) | None => selected.extend_from_slice(run),
            }
        }
        Ok(selected)
    }

    /// Returns the members with these ranks, in order.
    pub(super) fn ordered_members(
        &mut self,
        ranks: Range<u64>,
    ) -> Result<Vec<StoredMember>, Error> {
        let keys = self.select(ranks)?;
        let mut members = self.load_all(&keys)?;
        if self.order.is_enabled {
            members.sort_by_cached_key(StoredMember::content_order);
        }
        Ok(members)
    }

    /// Returns the number of members that precede `content` with the encoded `score`. It need not be a
    /// member. If it is, `includes_itself` counts it too.
    pub(super) fn rank_of_content(
        &mut self,
        score: &[u8],
        content: &Bytes,
        includes_itself: bool,
    ) -> Result<u64, Error> {
        let mut key = [score, &member_suffix(content)].concat();
        let Some(prefix) = tie_prefix(&key).filter(|_| self.order.is_enabled) else {
            key.extend(includes_itself.then_some(0));
            return self.rank(&key);
        };

        let tie = self.tie_ranks(prefix)?;
        let precedes = |other: &TiedMember| {
            other.content < *content || (includes_itself && other.content == *content)
        };
        Ok(tie.start + self.sorted_tie(tie)?.partition_point(precedes) as u64)
    }

    fn tie_ranks(&self, prefix: &[u8]) -> Result<Range<u64>, Error> {
        let after_every_hash = [u8::MAX; blake3::OUT_LEN + 1];
        let start = self.rank(&[prefix, &[0]].concat())?;
        Ok(start..self.rank(&[prefix, &after_every_hash].concat())?)
    }

    fn sorted_tie(&mut self, tie: Range<u64>) -> Result<Vec<TiedMember>, Error> {
        self.order.members = self.order.members.saturating_add(rank_count(&tie));
        check_limit("number", self.order.members, TIED_MEMBERS_MAX)?;

        let mut members = Vec::new();
        for sort_key in self.uncharged_sort_keys(tie)? {
            let content = self.tied_content(self.suffix_of(&sort_key))?;
            members.push(TiedMember { content, sort_key });
        }
        members.sort_unstable();
        Ok(members)
    }

    fn tied_content(&mut self, suffix: Bytes) -> Result<Bytes, Error> {
        if let Some(content) = self.order.contents.get(&suffix) {
            return Ok(content.clone());
        }

        let content = self
            .uncharged_get(&suffix)?
            .ok_or_else(missing_member)?
            .value;
        self.order.bytes += content.len();
        check_limit("size in bytes", self.order.bytes, TIED_MEMBERS_BYTES_MAX)?;
        self.order.contents.insert(suffix, content.clone());
        Ok(content)
    }
}

fn check_limit(quantity: &str, found: usize, limit: usize) -> Result<(), Error> {
    if found <= limit {
        return Ok(());
    }
    let what = format!(
        "the {quantity} of the members that the request must sort because they share their score and their first \
         {INLINE_BYTES_MAX} bytes (select them by score or by name instead)"
    );
    Err(Error::too_large(&what, found, limit))
}
