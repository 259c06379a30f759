//! Reads some fields of a map, at a cost that does not depend on the map's size.

use az::SaturatingAs;
use bytes::Bytes;

use crate::calls::client::Client;
use crate::keys::keyspace::Keyspace;
use crate::values::entry::Map;
use crate::values::error::Error;
use crate::values::options::ReadOptions;
use crate::values::tokens_and_op_ids::SessionToken;
use meridian_proto::kv::v1 as wire;

/// The fields that [`Client::read_fields`] returns.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct FieldSelection(wire::FieldSelection);

impl FieldSelection {
    /// Selects no field, for a read that needs only their number.
    pub fn none() -> Self {
        Self::default()
    }

    /// Selects the fields with these names.
    pub fn names<N: AsRef<[u8]>>(names: impl IntoIterator<Item = N>) -> Self {
        let names = names
            .into_iter()
            .map(|name| Bytes::copy_from_slice(name.as_ref()));
        Self(wire::FieldSelection {
            names: names.collect(),
            ..wire::FieldSelection::default()
        })
    }

    /// Selects up to `limit` fields, and at least one, in the order of their names from `from` on.
    pub fn page(from: impl AsRef<[u8]>, limit: u32) -> Self {
        Self(wire::FieldSelection {
            from: Bytes::copy_from_slice(from.as_ref()),
            limit: limit.max(1),
            names: Vec::new(),
        })
    }

    /// Reduces a map that a node has returned whole, as it does for small maps and in earlier releases.
    fn apply(&self, map: &mut Map) {
        let wire::FieldSelection { names, from, limit } = &self.0;
        let count = map.field_count();
        let names: std::collections::BTreeSet<&Bytes> = names.iter().collect();
        map.fields.retain(|name, _| {
            if *limit == 0 {
                names.contains(name)
            } else {
                name >= from
            }
        });
        let next = map
            .fields
            .keys()
            .nth((*limit).saturating_as::<usize>())
            .filter(|_| *limit > 0)
            .cloned();
        map.fields
            .retain(|name, _| next.as_ref().is_none_or(|next| name < next));
        map.lost.retain(|lost| map.fields.contains_key(&lost.name));
        map.extent = Some((count, next));
    }
}

/// The result of [`Client::read_fields`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldPage {
    /// The selected fields that exist. [`Map::field_count`] is 0 if the key is absent.
    pub map: Map,
    /// The name at which the next page starts, if more fields may follow. A page can be empty although they do.
    pub next: Option<Bytes>,
    /// The updated session token.
    pub session: SessionToken,
}

impl Client {
    /// Reads the selected fields of a map, and the number of all its fields. Fails with `WRONG_TYPE` if
    /// the key holds a plain value.
    ///
    /// Successive pages are separate reads. Together they have every field that exists throughout.
    pub async fn read_fields(
        &self,
        key: impl AsRef<[u8]>,
        selection: &FieldSelection,
        options: &ReadOptions,
    ) -> Result<FieldPage, Error> {
        let key = Bytes::copy_from_slice(key.as_ref());
        let entry = self
            .read_selected(key, options, false, Some(selection.0.clone()))
            .await?;
        let mut map = entry.only_map()?.cloned().unwrap_or_default();
        if map.is_complete() {
            selection.apply(&mut map);
        }
        let next = map.extent.as_ref().and_then(|(_, next)| next.clone());
        Ok(FieldPage {
            map,
            next,
            session: entry.session.clone(),
        })
    }
}

impl Keyspace {
    /// Reads the selected fields of a map; see [`Client::read_fields`].
    ///
    /// ```no_run
    /// # use meridian_client::FieldSelection;
    /// # async fn example(users: meridian_client::Keyspace) -> Result<(), meridian_client::Error> {
    /// let mut from = Some(bytes::Bytes::new());
    /// while let Some(first) = from {
    ///     let page = users.read_fields("online", &FieldSelection::page(first, 1000)).await?;
    ///     println!("{:?}", page.map.fields);
    ///     from = page.next;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn read_fields(
        &self,
        key: impl AsRef<[u8]>,
        selection: &FieldSelection,
    ) -> Result<FieldPage, Error> {
        self.client().read_fields(key, selection, &self.read).await
    }

    /// Reads one field of a map.
    pub async fn field(
        &self,
        key: impl AsRef<[u8]>,
        name: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, Error> {
        let page = self
            .read_fields(key, &FieldSelection::names([name]))
            .await?;
        Ok(page.map.fields.into_values().next())
    }

    /// Returns the number of fields of a map, which is 0 if the key is absent.
    pub async fn field_count(&self, key: impl AsRef<[u8]>) -> Result<u64, Error> {
        Ok(self
            .read_fields(key, &FieldSelection::none())
            .await?
            .map
            .field_count())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn select(selection: &FieldSelection) -> (Vec<Bytes>, Option<(u64, Option<Bytes>)>) {
        let mut map = Map {
            fields: ["a", "b", "c"]
                .map(|name| (name.into(), Bytes::new()))
                .into(),
            ..Map::default()
        };
        selection.apply(&mut map);
        (map.fields.into_keys().collect(), map.extent)
    }

    #[test]
    fn whole_map_is_reduced_to_the_selection() {
        assert_eq!(
            select(&FieldSelection::names(["c", "missing"])),
            (vec!["c".into()], Some((3, None)))
        );
        assert_eq!(
            select(&FieldSelection::page("b", 0)),
            (vec!["b".into()], Some((3, Some("c".into()))))
        );
        assert_eq!(
            select(&FieldSelection::page("d", 5)),
            (vec![], Some((3, None)))
        );
    }
}
