//! The values that a field has lost to a newer concurrent write.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{FieldVersion, Map};
use crate::version_grouping::{GroupedVersion, SiblingDedup};
use crate::{CollectionKind, Dot, ScoreState, SiblingSet};

/// Returns whether reads hide something of the field `name`, whose distinct versions have `values`. The
/// concurrent increments of a score are summed, and the versions of a set's member differ in nothing.
fn hides_a_value<'v>(name: &[u8], values: impl Iterator<Item = &'v Bytes>) -> bool {
    match CollectionKind::of_field(name) {
        Some((CollectionKind::Set, _)) => false,
        Some((CollectionKind::SortedSet, _)) => {
            let mut scores = values.filter_map(|value| ScoreState::read(&mut value.clone()));
            let first = scores.next();
            first.is_some_and(|first| scores.any(|other| first.conflicts_with(&other)))
        }
        Some((CollectionKind::List, _)) | None => values.count() > 1,
    }
}

impl SiblingSet {
    /// For the record of the field `name`, returns whether it may have lost a value. Equal values count as
    /// different, so that the result does not depend on values that are stored apart.
    pub fn may_have_lost_value(&self, name: &[u8]) -> bool {
        if self.siblings().len() < 2 {
            return false;
        }

        let versions = self.versions_by(SiblingDedup::Operation).into_iter();
        let values: Vec<Bytes> = versions.filter_map(|version| version.value()).collect();
        hides_a_value(name, values.iter())
    }

    /// For the record of a field, returns the lost values that a put keeps: the newest of each zone, which bounds
    /// them however often the zones write concurrently.
    pub fn kept_lost_values(&self) -> Vec<Dot> {
        if self.siblings().len() < 2 {
            return Vec::new();
        }

        let mut versions = self.versions_by(SiblingDedup::Content);
        versions.retain(GroupedVersion::is_live);
        versions.sort_by_key(|version| version.newest().map(|one| (one.written_at, one.dot)));
        versions.pop();

        let by_zone: BTreeMap<_, _> = versions
            .iter()
            .filter_map(|version| Some((version.newest()?.dot.zone(), version)))
            .collect();
        by_zone
            .into_values()
            .flat_map(GroupedVersion::dots)
            .collect()
    }
}

impl Map {
    /// Returns the versions of each field that has lost a value, newest first.
    pub fn conflicts(&self) -> impl Iterator<Item = Vec<&FieldVersion>> {
        let by_field = self.losers.chunk_by(|one, other| one.name == other.name);
        by_field.filter_map(|losers| {
            let name = &losers.first()?.name;
            let index = self.fields.partition_point(|field| field.name < name);
            let winner = self.fields.get(index).into_iter();
            let versions: Vec<_> = winner.chain(losers.iter().rev()).collect();
            hides_a_value(name, versions.iter().map(|version| &version.value)).then_some(versions)
        })
    }
}
