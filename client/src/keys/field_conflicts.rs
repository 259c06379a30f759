//! Lists the fields and members that have lost a value to a concurrent write.

use bytes::Bytes;
use futures::{TryStreamExt as _, stream};
use meridian_proto::kv::v1 as wire;

use crate::calls::client::Client;
use crate::keys::result_streams::streams;
use crate::values::error::Error;
use crate::values::options::ScanQuery;

/// A field of a map, a member of a sorted set or an element of a list that was written concurrently.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FieldConflict {
    /// The key.
    pub key: Bytes,
    /// The type of the collection, or `Unspecified` for a map.
    pub collection: wire::CollectionType,
    /// The versions, starting with the one that reads return. In a sorted set, each has the member as its name
    /// and the score as its value. In a list, they have no name.
    pub versions: Vec<wire::Field>,
}

streams! {
    /// A stream of conflicts within maps and collections, in key order. It ends after the first error.
    FieldConflicts:
    /// Returns the next conflict, or `None` after the last one.
    FieldConflict;
}

impl Client {
    /// Lists the conflicts within the keys of `query`, up to 100 for each key. [`Client::resolve_fields`] ends one in
    /// a map, and any write of the member ends one in a collection.
    pub fn field_conflicts(&self, query: ScanQuery) -> FieldConflicts {
        let mut scan = self.scan(ScanQuery {
            conflicts_only: true,
            keys_only: true,
            ..query
        });
        scan.field_conflicts = true;

        let pages = stream::try_unfold(scan, |mut scan| async move {
            let page = scan.next_response().await?;
            let conflicts = page.map(|page| page.entries.into_iter().flat_map(conflicts_of));
            Ok::<_, Error>(conflicts.map(|conflicts| (stream::iter(conflicts.map(Ok)), scan)))
        });
        FieldConflicts::new(pages.try_flatten())
    }
}

fn conflicts_of(entry: wire::Entry) -> Vec<FieldConflict> {
    let convert = |conflict: wire::FieldConflict| FieldConflict {
        key: entry.key.clone(),
        collection: conflict.r#type(),
        versions: conflict.versions,
    };
    entry.field_conflicts.into_iter().map(convert).collect()
}
