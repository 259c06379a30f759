//! Reads the pages of a hash, a set or a sorted set for `HSCAN`, `SSCAN` and `ZSCAN`.

use bytes::Bytes;
use meridian_node_server::service::{ShardOp, WireResponse};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::KeyspaceClient;
use super::scan::KeyListing;
use super::scan_cursors::{ScanCursors, ScanPosition};
use crate::overlay::StoredValue;
use crate::protocol::errors;
use crate::protocol::floats::format_score;
use crate::protocol::reply::Reply;

/// The fewest fields that a page requests. Each page is a read, which may cost a round trip between zones.
const PAGE_FIELDS_MIN: u32 = 1000;

impl KeyspaceClient<'_> {
    /// Returns the page at `cursor` of the hash `key`, as alternating names and values. The values of
    /// a set or a sorted set are its scores. Also returns the key without its contents.
    pub(crate) async fn hash_page(
        &self,
        key: &Bytes,
        cursor: u64,
        count: u32,
        cursors: &ScanCursors,
    ) -> Result<(KeyListing, StoredValue), Reply> {
        let is_own = |position: &ScanPosition| {
            position.keyspace == self.keyspace && position.hash.as_ref() == Some(key)
        };
        let from = match cursors.find(cursor).filter(is_own) {
            Some(position) => position.scan.from,
            None if cursor == 0 => Bytes::new(),
            None => {
                return Err(Reply::error(
                    "ERR invalid cursor: it has expired or belongs to another node or key; restart the scan with cursor 0",
                ));
            }
        };
        let fields = Some(kv::FieldSelection {
            from,
            limit: count.max(PAGE_FIELDS_MIN),
            names: Vec::new(),
        });
        let get = kv::Get {
            key: key.clone(),
            level: self.mirror_read_level(),
            fields,
            ..kv::Get::default()
        };
        let response = self
            .execute_one(ShardOp::Client(Operation::Get(get)))
            .await
            .map_err(|error| errors::from_service(&error))?;
        let WireResponse::Get(mut get) = response else {
            return Err(errors::from_service(
                &meridian_node_server::api_error::ApiError::unexpected_response().into_wire(),
            ));
        };
        let (keys, next) = take_page(&mut get);
        let next = next.map(|from| ScanPosition {
            keyspace: self.keyspace.to_owned(),
            hash: Some(key.clone()),
            scan: kv::Scan {
                from,
                ..kv::Scan::default()
            },
            previous: Some(cursor).filter(|cursor| *cursor > 0),
        });
        let cursor = next.map_or(0, |next| cursors.register(next));
        Ok((KeyListing { keys, cursor }, StoredValue::from_response(get)))
    }
}

/// Removes and returns the names and values on a page, with the position at which the next page starts.
fn take_page(get: &mut kv::GetResponse) -> (Vec<Bytes>, Option<Bytes>) {
    let map = get
        .siblings
        .iter_mut()
        .find_map(|sibling| sibling.map.as_mut());
    let map = map.map(std::mem::take).unwrap_or_default();
    let collection = get
        .siblings
        .iter_mut()
        .find_map(|sibling| sibling.collection.as_mut());
    let typed = |collection: &kv::Collection| kv::Collection {
        r#type: collection.r#type,
        ..kv::Collection::default()
    };
    let collection = collection
        .map(|found| std::mem::replace(found, typed(found)))
        .unwrap_or_default();

    let fields = map
        .fields
        .into_iter()
        .map(|field| [field.name, field.value]);
    let members = collection
        .members
        .into_iter()
        .map(|member| [member.value, format_score(member.score).into()]);
    (
        fields.chain(members).flatten().collect(),
        map.extent
            .and_then(|extent| extent.next)
            .or(collection.next),
    )
}
