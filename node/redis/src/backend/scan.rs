//! Operations on all keys of a keyspace, for `SCAN`, `KEYS`, `DBSIZE` and `FLUSHDB`. They proceed
//! page by page and visit each key once.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::api::redis_script_keys::{self, is_script_key};
use meridian_node_server::redis_state::glob;
use meridian_node_server::service::{CallContext, ShardOp};
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::operation::Operation;

use super::scan_cursors::{ScanCursors, ScanPosition};
use super::{KeyspaceClient, OpResult};
use crate::protocol::arguments::{self, is_keyword};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The number of keys per page for commands such as `KEYS`, in which the client does not choose a
/// page size. Also the maximum `COUNT` of a `SCAN`.
const PAGE_KEYS: u32 = 1000;

/// The default `COUNT` of a `SCAN`, as in Redis.
const SCAN_COUNT_DEFAULT: u32 = 10;

/// The parsed arguments of a `SCAN` command.
#[derive(Debug)]
pub(crate) struct ScanArgs {
    pub(crate) cursor: u64,
    pattern: Option<Bytes>,
    limit: u32,
    /// The type of the keys to return, named as in the reply to `TYPE`.
    key_type: Option<Bytes>,
}

impl ScanArgs {
    pub(crate) fn parse(args: &[Bytes]) -> Result<Self, Reply> {
        let invalid = || Reply::error("ERR invalid cursor");
        let cursor = args
            .get(1)
            .and_then(|cursor| std::str::from_utf8(cursor).ok());
        let cursor = cursor.and_then(|cursor| cursor.parse().ok());
        let mut parsed = Self {
            cursor: cursor.ok_or_else(invalid)?,
            pattern: None,
            limit: SCAN_COUNT_DEFAULT,
            key_type: None,
        };
        for option in args.get(2..).unwrap_or_default().chunks(2) {
            let [option, value] = option else {
                return Err(errors::syntax());
            };
            if is_keyword(option, "MATCH") {
                parsed.pattern = Some(arguments::check_pattern(value)?.clone());
            } else if is_keyword(option, "COUNT") {
                let count = arguments::parse_integer(value)?;
                let count = u32::try_from(count).ok().filter(|count| *count > 0);
                parsed.limit = count.ok_or_else(errors::syntax)?.min(PAGE_KEYS);
            } else if is_keyword(option, "TYPE") {
                parsed.key_type = Some(value.clone());
            } else {
                return Err(errors::syntax());
            }
        }
        Ok(parsed)
    }

    /// Returns whether a key matches the `MATCH` pattern and the `TYPE` filter.
    pub(crate) fn matches_key(&self, key: &[u8], kind: &str) -> bool {
        let matches = |pattern: &Bytes| glob::matches(pattern, key);
        self.key_type
            .as_ref()
            .is_none_or(|requested| is_keyword(requested, kind))
            && self.pattern.as_ref().is_none_or(matches)
    }
}

/// The result of `KEYS`, or one page of `SCAN`.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyListing {
    pub(crate) keys: Vec<Bytes>,
    /// The cursor of the next page, or 0 if this is the last page.
    pub(crate) cursor: u64,
}

impl KeyListing {
    pub(crate) fn into_keys_reply(self) -> Reply {
        Reply::List(self.keys.into_iter().map(Reply::Bulk).collect())
    }

    pub(crate) fn into_scan_reply(self) -> Reply {
        Reply::List(vec![
            Reply::text(&self.cursor.to_string()),
            self.into_keys_reply(),
        ])
    }

    pub(crate) fn size_bytes(&self) -> usize {
        self.keys
            .iter()
            .map(|key| key.len() + size_of::<Bytes>())
            .sum()
    }
}

/// Returns a scan request that covers every key that `pattern` can match.
fn scan_request(pattern: Option<&Bytes>) -> kv::Scan {
    kv::Scan {
        prefix: pattern.map_or_else(Bytes::new, |pattern| glob::literal_prefix(pattern).into()),
        keys_only: true,
        limit: PAGE_KEYS,
        ..kv::Scan::default()
    }
}

impl KeyspaceClient<'_> {
    /// Reads one page of keys, without the reserved keys that store scripts.
    async fn client_keys_page(&self, scan: &kv::Scan) -> Result<kv::ScanResponse, Reply> {
        let mut page = self.scan_page(scan).await?;
        page.entries.retain(|entry| !is_script_key(&entry.key));
        Ok(page)
    }

    /// Reads one page of keys, including the reserved keys that store Lua scripts. Each page has
    /// its own timeout.
    pub(crate) async fn scan_page(&self, scan: &kv::Scan) -> Result<kv::ScanResponse, Reply> {
        let scan = kv::Scan {
            level: self.mirror_read_level(),
            ..scan.clone()
        };
        self.read_with_retries(|timeout| {
            self.service.scan_keys(
                self.keyspace,
                scan.clone(),
                None,
                CallContext::new(&self.permissions, timeout),
            )
        })
        .await
    }

    /// Reads one page of a secondary index.
    pub(crate) async fn query_page(&self, query: &kv::Query) -> Result<kv::ScanResponse, Reply> {
        self.read_with_retries(|timeout| {
            let context = CallContext::new(&self.permissions, timeout);
            self.service
                .query_keys(self.keyspace, query.clone(), context)
        })
        .await
    }

    /// Returns one page of a `SCAN`. Examines at least `keys_min` keys, even if `COUNT` is lower.
    pub(crate) async fn scan(
        &self,
        args: &[Bytes],
        cursors: &ScanCursors,
        keys_min: u32,
    ) -> Result<KeyListing, Reply> {
        let request = ScanArgs::parse(args)?;
        let resumed = match request.cursor {
            0 => None,
            number => {
                let position = cursors.find(number).filter(|position| {
                    position.keyspace == self.keyspace && position.hash.is_none()
                });
                let unknown = "ERR invalid cursor: it has expired or belongs to another node or database; restart the scan with cursor 0";
                Some(position.ok_or_else(|| Reply::error(unknown))?)
            }
        };
        let scan = resumed.map_or_else(
            || scan_request(request.pattern.as_ref()),
            |position| position.scan,
        );
        let is_wider = |pattern: &Bytes| !glob::literal_prefix(pattern).starts_with(&scan.prefix);
        if request
            .pattern
            .as_ref()
            .map_or(!scan.prefix.is_empty(), is_wider)
        {
            let message = "ERR the cursor belongs to a scan with a narrower MATCH pattern; restart the scan with cursor 0";
            return Err(Reply::error(message));
        }
        let scan = kv::Scan {
            limit: request.limit.max(keys_min),
            ..scan
        };
        let page = self.client_keys_page(&scan).await?;
        let type_of = |entry: &kv::Entry| match entry.siblings.as_slice() {
            [only] => crate::overlay::type_name(
                only.map.is_some(),
                only.collection.as_ref().map(kv::Collection::r#type),
            ),
            _ => "string",
        };
        let found = page
            .entries
            .into_iter()
            .filter(|entry| request.matches_key(&entry.key, type_of(entry)));
        let keys = found.map(|entry| entry.key).collect();
        let cursor = if page.next_page_token.is_empty() {
            0
        } else {
            cursors.register(ScanPosition {
                hash: None,
                keyspace: self.keyspace.to_owned(),
                scan: kv::Scan {
                    page_token: page.next_page_token,
                    ..scan
                },
                previous: Some(request.cursor).filter(|number| *number > 0),
            })
        };
        Ok(KeyListing { keys, cursor })
    }

    /// Returns all keys that match `pattern`, or an error if their total size exceeds `bytes_max`.
    pub(crate) async fn keys(
        &self,
        pattern: &Bytes,
        bytes_max: usize,
    ) -> Result<KeyListing, Reply> {
        let pattern = arguments::check_pattern(pattern)?;
        let (mut keys, mut bytes) = (Vec::new(), 0);
        let mut scan = scan_request(Some(pattern));
        loop {
            let page = self.client_keys_page(&scan).await?;
            let found = page.entries.into_iter().map(|entry| entry.key);
            for key in found.filter(|key| glob::matches(pattern, key)) {
                bytes += key.len();
                keys.push(key);
            }
            if bytes > bytes_max {
                let message = "too many matching keys for one reply; use SCAN";
                return Err(errors::too_large(message));
            }
            scan.page_token = page.next_page_token;
            if scan.page_token.is_empty() {
                return Ok(KeyListing { keys, cursor: 0 });
            }
        }
    }

    /// Returns the number of keys, without the reserved keys that store scripts. Uses the shards'
    /// own counts if they are available, and scans the keyspace otherwise.
    pub(crate) async fn count_keys(&self) -> Result<u64, Reply> {
        let counted = self.read_with_retries(|timeout| {
            self.service
                .count_keys(self.keyspace, CallContext::new(&self.permissions, timeout))
        });
        let (counted, reserved) =
            tokio::try_join!(counted, self.count_by_scan(redis_script_keys::PREFIX))?;
        match counted {
            Some(all) => Ok(all.saturating_sub(reserved)),
            None => self.count_by_scan(&[]).await,
        }
    }

    /// Returns the number of keys with a TTL, without the reserved keys that store Lua scripts, or
    /// `None` if the shards cannot count them.
    pub(crate) async fn count_expiring_keys(&self) -> Option<u64> {
        let counted = self.read_with_retries(|timeout| {
            self.service
                .count_ttls(self.keyspace, CallContext::new(&self.permissions, timeout))
        });
        let (counted, reserved) =
            tokio::try_join!(counted, self.count_by_scan(redis_script_keys::PREFIX)).ok()?;
        Some(counted?.saturating_sub(reserved))
    }

    async fn count_by_scan(&self, prefix: &'static [u8]) -> Result<u64, Reply> {
        let (mut count, mut scan) = (0, scan_request(None));
        scan.prefix = Bytes::from_static(prefix);
        loop {
            let mut page = self.scan_page(&scan).await?;
            page.entries
                .retain(|entry| !prefix.is_empty() || !is_script_key(&entry.key));
            count += page.entries.len().saturating_as::<u64>();
            scan.page_token = page.next_page_token;
            if scan.page_token.is_empty() {
                return Ok(count);
            }
        }
    }

    /// Deletes all keys that this zone has in the keyspace, page by page, except the reserved keys
    /// that store Lua scripts.
    pub(crate) async fn flush(&self) -> Result<Reply, Reply> {
        let is_client_key = |key: &[u8]| !is_script_key(key);
        self.delete_matching(&[], is_client_key)
            .await
            .map(|()| Reply::OK)
    }

    /// Deletes the keys that start with `prefix` and for which `should_delete` returns true.
    pub(crate) async fn delete_matching(
        &self,
        prefix: &'static [u8],
        should_delete: impl Fn(&[u8]) -> bool,
    ) -> Result<(), Reply> {
        let mut scan = scan_request(None);
        scan.prefix = Bytes::from_static(prefix);
        let mut has_deleted = false;
        let to_reply = |reply, has_deleted| {
            if has_deleted {
                errors::partly_deleted(reply)
            } else {
                reply
            }
        };
        loop {
            let page = self.scan_page(&scan).await;
            let mut page = page.map_err(|reply| to_reply(reply, has_deleted))?;
            page.entries.retain(|entry| should_delete(&entry.key));
            let delete = |entry: kv::Entry| {
                ShardOp::Client(Operation::Delete(kv::Delete {
                    key: entry.key,
                    intent: kv::Intent::Overwrite.into(),
                    ..kv::Delete::default()
                }))
            };
            let deletes: Vec<ShardOp> = page.entries.into_iter().map(delete).collect();
            let results = self.with_new_deadline().execute_all(&deletes).await;
            let had_no_effect = |result: &OpResult| matches!(result, Err(error) if error.effect() == kv::Effect::None);
            has_deleted |= !results.iter().all(had_no_effect);
            if let Some(error) = results.into_iter().find_map(Result::err) {
                return Err(to_reply(errors::from_service(&error), has_deleted));
            }
            scan.page_token = page.next_page_token;
            if scan.page_token.is_empty() {
                return Ok(());
            }
        }
    }
}
