//! Authorizes publishing and subscribing.
//!
//! As in Redis, all databases share the same channels. Access to a channel requires permission on
//! the key of the same name in the selected database.

use meridian_core::catalog::users::Permission;
use meridian_node_server::access::{Permissions, ProtectedResource};
use meridian_node_server::api_error::ApiError;
use meridian_node_server::redis_state::glob;
use meridian_node_server::redis_state::pubsub::TopicKind;
use meridian_node_server::service::KvService;
use meridian_storage::prefix_end;

use crate::limits::CHANNEL_BYTES_MAX;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// Returns an error unless this node is serving requests.
pub(super) fn check_available(service: &KvService) -> Result<(), Reply> {
    service.admit().map_err(to_reply)
}

/// Checks a permission on a channel or a pattern. A pattern requires the permission on all names
/// that start with its literal prefix.
pub(super) fn authorize(
    service: &KvService,
    keyspace: &str,
    permissions: &Permissions,
    permission: Permission,
    topic: TopicKind,
    name: &[u8],
) -> Result<(), Reply> {
    if name.len() > CHANNEL_BYTES_MAX {
        return Err(errors::too_large(format!(
            "channel name or pattern is longer than the limit of {CHANNEL_BYTES_MAX} bytes"
        )));
    }
    let catalog = service.calls.cluster.catalog();
    let authorized = match (catalog.keyspace_named(keyspace), topic) {
        (None, _) => permissions.authorize_keyspace(&catalog, permission, keyspace),
        (Some(keyspace), TopicKind::Channel) => {
            permissions.authorize(permission, ProtectedResource::Key(keyspace, name))
        }
        (Some(keyspace), TopicKind::Pattern) => {
            let from = glob::literal_prefix(name);
            let has_end = from.iter().any(|byte| *byte < u8::MAX);
            let to = has_end.then(|| prefix_end(&from));
            permissions.authorize(
                permission,
                ProtectedResource::Range(keyspace, (&from, to.as_deref())),
            )
        }
    };
    authorized.map(drop).map_err(to_reply)
}

fn to_reply(failure: ApiError) -> Reply {
    errors::from_service(&failure.into_wire())
}
