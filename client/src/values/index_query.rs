//! The description of a query of a secondary index.

use std::fmt::Display;

use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use super::options::ReadOptions;

/// Selects keys by the values that a secondary index has for them. It fixes the leading fields, and may bound the next.
///
/// ```
/// # use meridian_client::IndexQuery;
/// let large_orders = IndexQuery::new("by-customer").equal("alice").from(100);
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexQuery {
    /// The name of the index.
    pub index: String,
    /// The only hash tag to read, if the prefix of the index has `{*}`. Without it, the result is sorted by tag first.
    pub tag: Option<Bytes>,
    /// The values of the leading fields. Numbers are decimal text.
    pub equal: Vec<Bytes>,
    /// The lowest value of the next field, inclusive.
    pub from: Option<Bytes>,
    /// The end of the values of that field, exclusive.
    pub to: Option<Bytes>,
    /// Whether to return the keys with a version that cannot be indexed instead. It excludes values and bounds.
    pub invalid: bool,
    /// The maximum number of entries per page, or 0 for the server's default.
    pub page_size: u32,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// The consistency level and session of the query.
    pub read: ReadOptions,
}

impl IndexQuery {
    /// Returns a query of all entries of an index.
    pub fn new(index: impl Into<String>) -> Self {
        Self {
            index: index.into(),
            ..Self::default()
        }
    }

    /// Selects the keys with a hash tag.
    #[must_use]
    pub fn tag(self, tag: impl AsRef<[u8]>) -> Self {
        let tag = Some(Bytes::copy_from_slice(tag.as_ref()));
        Self { tag, ..self }
    }

    /// Fixes the first field that has no value yet.
    #[must_use]
    pub fn equal(mut self, value: impl Display) -> Self {
        self.equal.push(value.to_string().into());
        self
    }

    /// Sets the lowest value of the field after the fixed ones, inclusive.
    #[must_use]
    pub fn from(self, value: impl Display) -> Self {
        let from = Some(value.to_string().into());
        Self { from, ..self }
    }

    /// Sets the end of the values of that field, exclusive.
    #[must_use]
    pub fn to(self, value: impl Display) -> Self {
        let to = Some(value.to_string().into());
        Self { to, ..self }
    }

    /// Returns the request for the page that `page` describes.
    pub(crate) fn to_wire(&self, page: wire::Scan, descending: bool) -> wire::Query {
        wire::Query {
            index: self.index.clone(),
            tag: self.tag.clone(),
            equal: self.equal.clone(),
            from: self.from.clone(),
            to: self.to.clone(),
            descending,
            invalid: self.invalid,
            limit: page.limit,
            keys_only: page.keys_only,
            level: page.level,
            page_token: page.page_token,
            session: page.session,
            view: page.view,
            large_maps: page.large_maps,
        }
    }
}
