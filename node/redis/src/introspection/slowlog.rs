//! `SLOWLOG`, which returns the slow log of this node.

use az::SaturatingAs;
use bytes::Bytes;
use meridian_core::catalog::users::Permission;
use meridian_health_summary::format_phases;
use meridian_node_server::access::ProtectedResource;
use meridian_node_server::usage::Viewer;
use meridian_proto::admin::v1::{self as pb, SlowRequest};
use meridian_proto::peer::v1::SlowLogRequest;

use super::server_commands::subcommand_error;
use crate::connection::session::RedisSession;
use crate::protocol::arguments::{is_keyword, parse_integer};
use crate::protocol::errors;
use crate::protocol::reply::Reply;

/// The number of entries that `SLOWLOG GET` returns by default, as in Redis.
const COUNT_DEFAULT: u32 = 10;

impl RedisSession {
    /// Handles `SLOWLOG GET [count] | LEN | RESET`.
    pub(crate) fn slowlog(&self, args: &[Bytes]) -> Result<Reply, Reply> {
        let list = |count| {
            Reply::List(
                self.slow_requests(count)
                    .into_iter()
                    .map(entry_to_reply)
                    .collect(),
            )
        };
        match args {
            [_, subcommand] if is_keyword(subcommand, "GET") => Ok(list(COUNT_DEFAULT)),
            [_, subcommand, count] if is_keyword(subcommand, "GET") => match parse_integer(count) {
                Ok(-1) => Ok(list(u32::MAX)),
                Ok(count @ 0..) => Ok(list(count.saturating_as())),
                Ok(_) | Err(_) => Err(Reply::error(
                    "ERR count should be greater than or equal to -1",
                )),
            },
            [_, subcommand] if is_keyword(subcommand, "LEN") => Ok(Reply::Number(
                self.slow_requests(u32::MAX).len().saturating_as(),
            )),
            [_, subcommand] if is_keyword(subcommand, "RESET") => {
                let allowed = self
                    .principal
                    .permissions()
                    .authorize(Permission::Admin, ProtectedResource::Cluster);
                allowed.map_err(|error| errors::from_service(&error.into_wire()))?;
                self.frontend.service.calls.usage.slow_log.clear();
                Ok(Reply::OK)
            }
            [_, subcommand, ..] => Err(subcommand_error(
                "slowlog",
                subcommand,
                &["get", "len", "reset"],
            )),
            _ => Err(errors::arity("slowlog")),
        }
    }

    fn slow_requests(&self, limit: u32) -> Vec<SlowRequest> {
        let calls = &self.frontend.service.calls;
        let viewer = Viewer::new(&self.principal, calls.cluster.catalog());
        let query = Some(pb::SlowLogRequest {
            limit,
            ..Default::default()
        });

        let mut requests = calls.usage.slow_log.select(SlowLogRequest {
            query,
            user: viewer.only_user.clone(),
            ..Default::default()
        });
        for request in &mut requests {
            viewer.redact(&request.keyspace, &mut request.key);
        }
        requests
    }
}

/// Libraries expect exactly Redis' six fields, so the phases take the place of the command's values.
fn entry_to_reply(request: SlowRequest) -> Reply {
    let trace = if request.trace_id.is_empty() {
        ""
    } else {
        "; trace "
    };
    let details = format!(
        "(keyspace {}; {}{trace}{})",
        request.keyspace,
        format_phases(&request),
        request.trace_id
    );
    let key = request
        .key
        .filter(|key| !key.name.is_empty())
        .map(|key| Reply::Bulk(key.name));
    let command = [
        Some(Reply::text(&request.operation)),
        key,
        Some(Reply::text(&details)),
    ];

    let client = request.client.unwrap_or_default();
    Reply::List(vec![
        Reply::Number(request.id.saturating_as()),
        Reply::Number((request.at_ms / 1000).saturating_as()),
        Reply::Number(request.total_us.saturating_as()),
        Reply::List(command.into_iter().flatten().collect()),
        // Some libraries split this field at its last colon. The port is not recorded.
        Reply::text(&format!("{}:0", client.address)),
        Reply::text(&client.name),
    ])
}
