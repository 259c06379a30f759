//! Handles `INFO`. The reply has the fields that libraries and tools read, except those for which
//! Meridian has no value.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use futures::future::join_all;
use meridian_core::catalog::users::Right;

use super::Redis;
use super::about::REDIS_VERSION;
use super::arguments::is;
use super::asking::Asker;
use super::census::Figures;
use super::reply::Reply;
use super::session::Session;
use crate::access::{Rights, What};
use crate::memory::resident_bytes;

type Lines = fn(&Redis) -> Vec<String>;

const SECTIONS: [(&str, Lines); 7] = [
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

impl Session {
    /// Handles `INFO [section …]`.
    pub(super) async fn info(&self, words: &[Bytes]) -> Reply {
        let wanted = words.get(1..).unwrap_or_default();
        let is_wanted = |name: &str| {
            let asks = |word| {
                [name, "default", "all", "everything"]
                    .iter()
                    .any(|name| is(word, name))
            };
            wanted.is_empty() || wanted.iter().any(asks)
        };
        let sections = SECTIONS.iter().filter(|(name, _)| is_wanted(name));
        let mut sections: Vec<String> = sections
            .map(|(name, lines)| section(name, lines(&self.door)))
            .collect();
        if is_wanted("Keyspace") {
            let lines = join_all((0..self.door.databases.len()).map(|number| self.keys_of(number)));
            sections.push(section("Keyspace", lines.await.into_iter().flatten()));
        }
        Reply::Text(sections.join("\r\n"))
    }

    /// Returns a database's line in the `Keyspace` section. Returns `None` if the database is
    /// empty, if it has not been counted, or if the client may read neither its keys nor its
    /// metrics.
    async fn keys_of(&self, database: usize) -> Option<String> {
        let (catalog, rights) = (
            self.door.service.calls.shared.catalog(),
            self.bearer.rights(),
        );
        let whole = What::Keyspace(catalog.keyspace_named(self.door.keyspace(database)?)?);
        rights
            .by(Right::Read, whole)
            .or_else(|| rights.by(Right::Metrics, whole))?;
        let count = Box::pin(count(Arc::clone(&self.door), database));
        let Figures { keys, ending } = self.door.censuses.get(database)?.figures(count).await?;
        // Redis also reports `avg_ttl=0` when it has not measured the average.
        let ending = ending.map(|ending| format!(",expires={},avg_ttl=0", ending.min(keys)));
        (keys > 0).then(|| format!("db{database}:keys={keys}{}", ending.unwrap_or_default()))
    }
}

async fn count(door: Arc<Redis>, database: usize) -> Option<Figures> {
    let asker = Asker::new(
        &door.service,
        door.keyspace(database)?,
        Arc::new(Rights::all().clone()),
        door.patience,
    );
    let keys = asker.count_keys().await.ok()?;
    Some(Figures {
        keys,
        ending: asker.count_ends().await,
    })
}

fn section(name: &str, lines: impl IntoIterator<Item = String>) -> String {
    lines
        .into_iter()
        .fold(format!("# {name}\r\n"), |text, line| text + &line + "\r\n")
}

fn server(door: &Redis) -> Vec<String> {
    let (shared, seconds) = (&door.service.calls.shared, door.started.elapsed().as_secs());
    vec![
        format!("redis_version:{REDIS_VERSION}"),
        "redis_mode:standalone".into(),
        format!("arch_bits:{}", usize::BITS),
        format!("process_id:{}", std::process::id()),
        format!("uptime_in_seconds:{seconds}"),
        format!("uptime_in_days:{}", seconds / 86_400),
        format!("meridian_version:{}", env!("CARGO_PKG_VERSION")),
        format!("meridian_node:{}", shared.node_name),
        format!("meridian_zone:{}", shared.zone_name),
    ]
}

fn clients(door: &Redis) -> Vec<String> {
    vec![
        format!("connected_clients:{}", door.open.load(Relaxed)),
        format!("blocked_clients:{}", door.blocked.load(Relaxed)),
    ]
}

fn memory(door: &Redis) -> Vec<String> {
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
    let unread = format!("mem_clients_normal:{}", door.unread.load(Relaxed));
    used.chain([
        unread,
        "maxmemory:0".into(),
        "maxmemory_policy:noeviction".into(),
    ])
    .collect()
}

fn persistence(door: &Redis) -> Vec<String> {
    let is_refusing = door.service.admit().is_err();
    vec![
        format!("loading:{}", u8::from(is_refusing)),
        "rdb_bgsave_in_progress:0".into(),
        "aof_enabled:1".into(),
        "aof_rewrite_in_progress:0".into(),
    ]
}

fn stats(door: &Redis) -> Vec<String> {
    let (channels, patterns) = door.service.calls.shared.channels.subscriptions().names();
    vec![
        format!("total_connections_received:{}", door.ids.load(Relaxed) - 1),
        format!("total_commands_processed:{}", door.commands.load(Relaxed)),
        "evicted_keys:0".into(),
        format!("pubsub_channels:{channels}"),
        format!("pubsub_patterns:{patterns}"),
    ]
}
