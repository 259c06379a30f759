//! What the parts of a key say together.
//!
//! *The end* is a part whose versions expire. Of several given at once the last holds, and one that never expires is the last. Once all
//! are over, so is each field that began before: it is not shown, and stays stored. *Else:* a zone that is cut off deletes a session that
//! another one prolongs. What a zone wrote later, which knew of no end, is another map and stays.

use std::sync::Arc;

use bytes::Bytes;

use super::{Field, Map};
use crate::version::{Sameness, Version};
use crate::{CausalContext, Content, Dot, Label, Sibling, SiblingSet, VersionVector};

impl SiblingSet {
    /// Of an end: fields that began before this time are over, in milliseconds since 1970; 0 while none are.
    pub fn over_before_ms(&self) -> u64 {
        if self.has_live() {
            return 0;
        }
        let ended = self.siblings().iter().filter(|one| one.is_expired());
        ended
            .filter_map(Sibling::ends_all_before_ms)
            .max()
            .unwrap_or(0)
    }

    /// Of an end that is to come: the same, once it has.
    pub fn will_be_over_before_ms(&self) -> Option<u64> {
        let live = self.siblings().iter().filter(|one| one.is_live());
        let times: Option<Vec<u64>> = live.map(Sibling::ends_all_before_ms).collect();
        times?.into_iter().max()
    }

    /// Of an end: when it comes, if it is to.
    fn comes_at_ms(&self) -> Option<u64> {
        let live = self.siblings().iter().filter(|one| one.is_live());
        let times: Option<Vec<u64>> = live.map(|one| one.expires_at_ms).collect();
        times?.into_iter().max()
    }

    /// Of a field: the version that shows, unless it began before a time.
    pub fn field_version(&self, over_before_ms: u64) -> Option<Version<'_>> {
        let live = self.versions_by(Sameness::Value).into_iter();
        let age = |version: &Version<'_>| version.newest().map(|one| (one.written_at, one.dot));
        let newest = live.filter(Version::is_live).max_by_key(age)?;
        (began_ms(&newest) >= over_before_ms).then_some(newest)
    }

    /// The map among its siblings.
    pub fn map(&self) -> Option<&Map> {
        self.siblings().iter().find_map(|one| one.content.map())
    }

    /// Whether a context covers every sibling, and of a map every part.
    pub fn is_covered_by(&self, context: &CausalContext) -> bool {
        let covers_map = self
            .map()
            .is_none_or(|map| context.includes(&map.context()));
        covers_map && self.siblings().iter().all(|one| context.covers(one.dot))
    }

    /// The same with a context that covers all parts of its map, if it has one.
    #[must_use]
    pub fn covering_map(self) -> Self {
        let Some(mut context) = self.map().map(Map::context) else {
            return self;
        };
        context.join(self.context());
        Self::of_parts(context, self.siblings().to_vec())
    }

    /// The same with a map. Deletes of the key that stand beside it had not seen its fields, and are no conflict.
    fn with_map(&self, map: Map, expires_at_ms: Option<u64>) -> Self {
        let mut context = self.context().clone();
        context.join(&map.context());
        let newest = map.newest().map(|field| (field.dot, field.written_at));
        let is_kept = |one: &&Sibling| one.content.map().is_none() && self.has_plain();
        let mut siblings: Vec<Sibling> = self.siblings().iter().filter(is_kept).cloned().collect();
        if let Some((dot, written_at)) = newest {
            siblings.retain(|one| one.dot != dot && (one.is_live() || self.has_count()));
            context.insert(dot);
            siblings.push(Sibling {
                dot,
                content: Content::Map(Arc::new(map)),
                written_at,
                expires_at_ms,
                op_id: None,
                transaction: None,
            });
        }
        siblings.sort_unstable_by_key(|one| one.dot);
        Self::of_parts(context, siblings)
    }

    /// Whether something is live that is no map.
    pub fn has_plain(&self) -> bool {
        let mut live = self.siblings().iter().filter(|one| one.is_live());
        live.any(|one| one.content.map().is_none())
    }

    /// Joins what two zones show of a key, of which one at least is a map: field by field. Of a number that both have added to, the sum of
    /// the one that added last is shown.
    pub(crate) fn merge_maps(&mut self, other: &Self) {
        let sides = [(&*self, other), (other, &*self)];
        let mut versions: Vec<Field> = sides.iter().flat_map(|(a, b)| a.left_beside(b)).collect();
        versions.sort_unstable();
        versions.dedup_by(|later, kept| {
            let is_same = later.dot == kept.dot || (later.is_count && kept.is_count);
            let is_same = is_same && later.name == kept.name;
            is_same.then(|| std::mem::swap(later, kept)).is_some()
        });
        let mut seen = VersionVector::new();
        let maps = [self.map(), other.map()].into_iter().flatten();
        maps.for_each(|map| seen.join(&map.seen));
        let ends = [&*self, other].map(Self::map_ends_at_ms).into_iter().max();
        let mut plain = self.without_map();
        plain.merge(&other.without_map());
        *self = match Map::of(versions, seen) {
            Some(map) => plain.with_map(map, ends.flatten()),
            None => plain,
        };
    }

    /// The fields that another zone has, too, or has not seen.
    fn left_beside(&self, other: &Self) -> Vec<Field> {
        let versions = |set: &Self| -> Vec<Field> {
            let versions = set.map().into_iter().flat_map(Map::versions);
            versions.cloned().collect()
        };
        let mut theirs: Vec<Dot> = versions(other).iter().map(|field| field.dot).collect();
        theirs.sort_unstable();
        let is_left = |dot: Dot| theirs.binary_search(&dot).is_ok() || !other.context().covers(dot);
        let ours = versions(self).into_iter();
        ours.filter(|field| is_left(field.dot)).collect()
    }

    fn map_ends_at_ms(&self) -> Option<u64> {
        let mut siblings = self.siblings().iter();
        siblings
            .find(|one| one.content.map().is_some())?
            .expires_at_ms
    }

    fn without_map(&self) -> Self {
        let plain = self.siblings().iter();
        let plain = plain.filter(|one| one.content.map().is_none());
        Self::of_parts(self.context().clone(), plain.cloned().collect())
    }
}

impl Sibling {
    /// An end is for what it has seen, too, however far ahead the clock by which that was written.
    fn ends_all_before_ms(&self) -> Option<u64> {
        let seen_ms = self.written_at.wall_ms().saturating_add(1);
        Some(self.expires_at_ms?.max(seen_ms))
    }
}

/// A count is as old as its first add. *Else:* a zone that does not know of the end counts on, and a limit of requests holds for good.
fn began_ms(version: &Version<'_>) -> u64 {
    let live = version.siblings().iter().filter(|one| one.is_live());
    let began = |one: &&Sibling| match (one.content.tally(), one.content.value()) {
        (Some(count), None) if count.life.is_known() => count.life.began_ms,
        _ => one.written_at.wall_ms(),
    };
    live.map(began).max().unwrap_or(0)
}

/// The parts of one key, as they are read in their order.
#[derive(Debug, Default)]
pub struct Gathering {
    versions: Vec<Field>,
    seen: VersionVector,
    over_before_ms: u64,
    expires_at_ms: Option<u64>,
}

impl Gathering {
    /// The next part.
    pub fn take(&mut self, label: Label<'_>, set: &SiblingSet) {
        for sibling in set.siblings() {
            self.seen
                .advance(sibling.dot.incarnation, sibling.dot.counter);
        }
        match label {
            Label::End => {
                self.over_before_ms = set.over_before_ms();
                self.expires_at_ms = set.comes_at_ms();
            }
            Label::Field(name) if set.field_version(self.over_before_ms).is_some() => {
                let name = Bytes::copy_from_slice(name);
                let versions = set.versions_by(Sameness::Value);
                let live = versions.iter().filter_map(|version| field(&name, version));
                self.versions.extend(live);
            }
            Label::Field(_) => {}
        }
    }

    /// What readers are shown of the key, whose own set is this.
    pub fn beside(self, own: SiblingSet) -> SiblingSet {
        match Map::of(self.versions, self.seen) {
            Some(map) => own.with_map(map, self.expires_at_ms),
            None => own,
        }
    }
}

fn field(name: &Bytes, version: &Version<'_>) -> Option<Field> {
    let newest = version.newest().filter(|_| version.is_live())?;
    Some(Field {
        name: name.clone(),
        written_at: newest.written_at,
        dot: newest.dot,
        value: version.value()?,
        is_count: version.is_count(),
    })
}
