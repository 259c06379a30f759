//! Handles `INFO`. The reply has the fields that libraries and tools read, except those for which
//! Meridian has no value.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::future::join_all;
use meridian_core::catalog::users::Permission;
use meridian_node_server::access::{Permissions, ProtectedResource};
use meridian_node_server::memory::resident_bytes;

use super::key_count_cache::KeyCounts;
use super::server_commands::REDIS_VERSION;
use crate::RedisFrontend;
use crate::backend::KeyspaceClient;
use crate::connection::session::RedisSession;
use crate::protocol::arguments::is_keyword;
use crate::protocol::reply::Reply;

type InfoSectionFn = fn(&RedisFrontend) -> Vec<String>;

const SECTIONS: [(&str, InfoSectionFn); 7] = [
    ("Server", server),
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", |_| {
        vec!["role:master".into(), "connected_slaves:0".into()]
    }),
    ("Cluster", |_| vec!["cluster_enabled:0".into()]),
];

impl RedisSession {
    /// Handles `INFO [section …]`.
    pub(crate) async fn info(&self, args: &[Bytes]) -> Reply {
        let requested = args.get(1..).unwrap_or_default();
        let is_requested = |name: &str| {
            let selects = |arg| {
                [name, "default", "all", "everything"]
                    .iter()
                    .any(|name| is_keyword(arg, name))
            };
            requested.is_empty() || requested.iter().any(selects)
        };
        let sections = SECTIONS.iter().filter(|(name, _)| is_requested(name));
        let mut sections: Vec<String> = sections
            .map(|(name, lines)| format_section(name, lines(&self.frontend)))
            .collect();
        if is_requested("Keyspace") {
            let lines = join_all(
                (0..self.frontend.databases.len()).map(|number| self.keyspace_line(number)),
            );
            sections.push(format_section(
                "Keyspace",
                lines.await.into_iter().flatten(),
            ));
        }
        Reply::Text(sections.join("\r\n"))
    }

    /// Returns a database's line in the `Keyspace` section. Returns `None` if the database is
    /// empty, if it has not been counted, or if the client may read neither its keys nor its
    /// metrics.
    async fn keyspace_line(&self, database: usize) -> Option<String> {
        let (catalog, permissions) = (
            self.frontend.service.calls.cluster.catalog(),
            self.principal.permissions(),
        );
        let resource =
            ProtectedResource::Keyspace(catalog.keyspace_named(self.frontend.keyspace(database)?)?);
        permissions
            .find_grant(Permission::Read, resource)
            .or_else(|| permissions.find_grant(Permission::Metrics, resource))?;
        let count = Box::pin(count(Arc::clone(&self.frontend), database));
        let KeyCounts { keys, expiring } = self
            .frontend
            .key_counts
            .get(database)?
            .get_or_refresh(count)
            .await?;
        // Redis also reports `avg_ttl=0` when it has not measured the average.
        let expiring =
            expiring.map(|expiring| format!(",expires={},avg_ttl=0", expiring.min(keys)));
        (keys > 0).then(|| format!("db{database}:keys={keys}{}", expiring.unwrap_or_default()))
    }
}

async fn count(frontend: Arc<RedisFrontend>, database: usize) -> Option<KeyCounts> {
    let backend = KeyspaceClient::new(
        &frontend.service,
        &frontend.redis,
        frontend.keyspace(database)?,
        Arc::new(Permissions::all().clone()),
        frontend.command_timeout(),
    );
    let keys = backend.count_keys().await.ok()?;
    Some(KeyCounts {
        keys,
        expiring: backend.count_expiring_keys().await,
    })
}

fn format_section(name: &str, lines: impl IntoIterator<Item = String>) -> String {
    lines
        .into_iter()
        .fold(format!("# {name}\r\n"), |text, line| text + &line + "\r\n")
}

fn server(frontend: &RedisFrontend) -> Vec<String> {
    let (cluster, seconds) = (
        &frontend.service.calls.cluster,
        frontend.started.elapsed().as_secs(),
    );
    vec![
        format!("redis_version:{REDIS_VERSION}"),
        "redis_mode:standalone".into(),
        format!("arch_bits:{}", usize::BITS),
        format!("process_id:{}", std::process::id()),
        format!("uptime_in_seconds:{seconds}"),
        format!("uptime_in_days:{}", seconds / 86_400),
        format!("meridian_version:{}", env!("CARGO_PKG_VERSION")),
        format!("meridian_node:{}", cluster.local.name),
        format!("meridian_zone:{}", cluster.local.zone_name),
    ]
}

fn clients(frontend: &RedisFrontend) -> Vec<String> {
    vec![
        format!(
            "connected_clients:{}",
            frontend.open_connections.load(Relaxed)
        ),
        format!("blocked_clients:{}", frontend.blocked_clients.load(Relaxed)),
    ]
}

fn memory(frontend: &RedisFrontend) -> Vec<String> {
    let used = resident_bytes().into_iter().flat_map(|bytes| {
        [
            format!("used_memory:{bytes}"),
            format!(
                "used_memory_human:{:.2}M",
                bytes as f64 / f64::from(1 << 20)
            ),
            format!("used_memory_rss:{bytes}"),
        ]
    });
    let queued = format!(
        "mem_clients_normal:{}",
        frontend.service.client_buffers.used_bytes()
    );
    used.chain([
        queued,
        "maxmemory:0".into(),
        "maxmemory_policy:noeviction".into(),
    ])
    .collect()
}

fn persistence(frontend: &RedisFrontend) -> Vec<String> {
    let is_unavailable = frontend.service.admit().is_err();
    vec![
        format!("loading:{}", u8::from(is_unavailable)),
        "rdb_bgsave_in_progress:0".into(),
        "aof_enabled:1".into(),
        "aof_rewrite_in_progress:0".into(),
    ]
}

fn stats(frontend: &RedisFrontend) -> Vec<String> {
    let (channels, patterns) = frontend.redis.pubsub.subscriptions().topic_counts();
    vec![
        format!(
            "total_connections_received:{}",
            frontend.next_client_id.load(Relaxed) - 1
        ),
        format!(
            "total_commands_processed:{}",
            frontend.commands_processed.load(Relaxed)
        ),
        "evicted_keys:0".into(),
        format!("pubsub_channels:{channels}"),
        format!("pubsub_patterns:{patterns}"),
    ]
}
