//! Authorizes publishing and subscribing.
//!
//! As in Redis, all databases share the same channels. Access to a channel requires permission on
//! the key of the same name in the selected database.

use meridian_core::catalog::level::Level;
use meridian_core::catalog::users::Right;
use meridian_storage::prefix_end;

use crate::access::{Rights, What};
use crate::channels::Topic;
use crate::convert::Failure;
use crate::limits::CHANNEL_BYTES_MAX;
use crate::pattern;
use crate::redis::refusals;
use crate::redis::reply::Reply;
use crate::service::KvService;

/// Returns an error unless this node is serving requests and the cluster's feature level supports
/// pub/sub.
pub(super) fn check_offered(service: &KvService) -> Result<(), Reply> {
    service.admit().map_err(refused)?;
    if service.calls.shared.catalog().level < Level::CHANNELS {
        return Err(Reply::error(
            "UNAVAILABLE pub/sub is not available yet. In a new cluster, wait until all nodes have started. After an upgrade, run: kv \
             upgrade finish",
        ));
    }
    Ok(())
}

/// Checks a permission on a channel or a pattern. A pattern requires the permission on all names
/// that start with its literal prefix.
pub(super) fn judge(
    service: &KvService,
    keyspace: &str,
    rights: &Rights,
    right: Right,
    topic: Topic,
    name: &[u8],
) -> Result<(), Reply> {
    if name.len() > CHANNEL_BYTES_MAX {
        return Err(Reply::error(format!(
            "ERR channel name or pattern is longer than the limit of {CHANNEL_BYTES_MAX} bytes"
        )));
    }
    let catalog = service.calls.shared.catalog();
    let verdict = match (catalog.keyspace_named(keyspace), topic) {
        (None, _) => rights.judge_named(&catalog, right, keyspace),
        (Some(keyspace), Topic::Channel) => rights.judge(right, What::Key(keyspace, name)),
        (Some(keyspace), Topic::Pattern) => {
            let from = pattern::prefix(name);
            let has_end = from.iter().any(|byte| *byte < u8::MAX);
            let to = has_end.then(|| prefix_end(&from));
            rights.judge(right, What::Range(keyspace, (&from, to.as_deref())))
        }
    };
    verdict.map(drop).map_err(refused)
}

fn refused(failure: Failure) -> Reply {
    refusals::of(&failure.into_wire())
}
