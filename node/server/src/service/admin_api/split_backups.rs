//! Keeps a backup that overlaps a split from succeeding with only some of the shards.
//!
//! A backup reads the shard count before it opens its view, and does not send it. After a split in
//! between, it would copy the first shards only, and look complete. In a keyspace that has been split,
//! the first shard is therefore served only after the backup has sent any request for the last one,
//! which proves that it knows the count. Every release of `kv` does so within five seconds, to keep the
//! view open, and retries the first shard for 30 seconds.

use std::time::Duration;

use bytes::Bytes;
use meridian_core::api::backup::{BackupQuery, BackupSelection};
use meridian_core::api::transaction::ViewHandle;
use meridian_core::error::Error;
use meridian_core::ids::ShardId;

use super::backups::view_read;
use crate::access::Authorized;
use crate::api_error::ApiError;
use crate::convert::request_scope::RequestScope;
use crate::convert::view_tokens;
use crate::service::AdminService;

/// Decodes a backup's view. A view from before an alter counts as lost, so that the backup opens a new one.
pub(super) fn open_backup_view(
    scope: &RequestScope<'_>,
    token: &[u8],
) -> Result<ViewHandle, ApiError> {
    let viewed = view_tokens::open(scope.catalog, token)?.keyspace;
    let viewed = scope.catalog.keyspaces.get(&viewed);
    if viewed.is_some_and(|viewed| {
        viewed.lineage == scope.keyspace.lineage && viewed.id != scope.keyspace.id
    }) {
        return Err(ApiError::from_core(Error::ViewLost));
    }
    scope.open_view_token(token)
}

impl AdminService {
    /// Fails with a retryable error if `query` starts to copy a split keyspace for a backup that has not
    /// shown that it knows the shard count.
    pub(super) async fn check_shard_count_known(
        &self,
        scope: &RequestScope<'_>,
        view: &ViewHandle,
        query: &BackupQuery,
        (authorized, timeout): (Authorized, Duration),
    ) -> Result<(), ApiError> {
        let keyspace = scope.keyspace;
        let is_first_page = query.shard == ShardId(0)
            && query.selection == BackupSelection::Entries
            && query.from.is_empty();
        if !is_first_page || scope.catalog.original_shard_count(keyspace) == keyspace.shards {
            return Ok(());
        }
        let last = keyspace.shards.saturating_sub(1);
        let probe = BackupQuery {
            shard: ShardId(last),
            since: None,
            from: Bytes::new(),
            selection: BackupSelection::RequireEarlierRead,
        };
        match self.calls.call(view_read(view, probe, authorized)?, timeout).await {
            Ok(_) => Ok(()),
            Err(error @ Error::KeyspaceMoving) => Err(ApiError::from_core(error).with_message(format!(
                "keyspace {} has been split into {} shards, and this backup may have read the shard count before that; run the \
                 backup again. (A program that calls this API must request shard {last} before shard 0 is served.)",
                keyspace.name, keyspace.shards
            ))),
            Err(error) => Err(ApiError::from_core(error)),
        }
    }
}
