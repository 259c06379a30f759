//! A store under comparison: its settings from the command line, and connections to it.

use std::error::Error;
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;
use meridian_client::{Client, ReadOptions, WriteOptions};
use tokio::time::timeout;

use super::etcd::EtcdClient;
use super::redis::RedisClient;

/// Deadline of one operation, and of opening a store's connections.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Number of HTTP/2 connections that the etcd clients share. A single connection would limit etcd's
/// throughput.
const ETCD_CONNECTIONS: usize = 16;

/// The error of any store's client.
pub(super) type StoreError = Box<dyn Error>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StoreKind {
    Meridian,
    Etcd,
    Redis,
}

/// The settings of one store to benchmark (Meridian, etcd or Redis), parsed from a `--store` flag.
#[derive(Clone, Debug)]
pub(super) struct StoreConfig {
    /// The store's label in the result table.
    pub(super) name: String,
    /// The process ids of the store's servers.
    pub(super) pids: Vec<u32>,
    kind: StoreKind,
    addrs: Vec<String>,
    keyspace: Option<String>,
    zone: Option<String>,
    wait_replicas: u32,
}

impl FromStr for StoreConfig {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut settings = Vec::new();
        for setting in text.split(',') {
            let pair = setting.split_once('=');
            settings.push(pair.ok_or_else(|| format!("`{setting}` is not KEY=VALUE"))?);
        }
        let (name, kind) = match settings.iter().find(|(key, _)| *key == "kind") {
            Some((_, "meridian")) => ("Meridian", StoreKind::Meridian),
            Some((_, "etcd")) => ("etcd", StoreKind::Etcd),
            Some((_, "redis")) => ("Redis", StoreKind::Redis),
            _ => return Err("specify kind=meridian, kind=etcd or kind=redis".to_owned()),
        };
        let mut store = Self {
            name: name.to_owned(),
            pids: Vec::new(),
            kind,
            addrs: Vec::new(),
            keyspace: None,
            zone: None,
            wait_replicas: 0,
        };
        for (key, value) in settings {
            let number = || {
                value
                    .parse()
                    .map_err(|error| format!("{key}={value}: {error}"))
            };
            match (key, kind) {
                ("kind", _) => {}
                ("name", _) => value.clone_into(&mut store.name),
                ("addr", _) => store.addrs.push(value.to_owned()),
                ("pid", _) => store.pids.push(number()?),
                ("keyspace", StoreKind::Meridian) => store.keyspace = Some(value.to_owned()),
                ("zone", StoreKind::Meridian) => store.zone = Some(value.to_owned()),
                ("wait", StoreKind::Redis) => store.wait_replicas = number()?,
                _ => return Err(format!("`{key}` is not a setting of {name}")),
            }
        }
        if store.addrs.is_empty() {
            return Err("specify at least one addr=HOST:PORT".to_owned());
        }
        Ok(store)
    }
}

impl StoreConfig {
    /// Opens one client for each of `count` concurrent requests. Clients share connections where
    /// the protocol multiplexes requests.
    pub(super) async fn connect(&self, count: usize) -> Result<Vec<StoreClient>, String> {
        let clients = timeout(TIMEOUT, self.open_clients(count)).await;
        let clients = clients.unwrap_or_else(|elapsed| Err(elapsed.into()));
        clients.map_err(|error| format!("cannot connect to {}: {error}", self.addrs.join(", ")))
    }

    async fn open_clients(&self, count: usize) -> Result<Vec<StoreClient>, StoreError> {
        let addrs = self.addrs.iter().cycle();
        let mut clients = Vec::new();
        match self.kind {
            StoreKind::Meridian => {
                let client = self.open_meridian().await?;
                clients.resize_with(count, || StoreClient::Meridian(client.clone()));
            }
            StoreKind::Etcd => {
                let mut shared = Vec::new();
                for addr in addrs.take(ETCD_CONNECTIONS.min(count)) {
                    shared.push(EtcdClient::connect(addr).await?);
                }
                clients.extend(
                    shared
                        .into_iter()
                        .cycle()
                        .take(count)
                        .map(StoreClient::Etcd),
                );
            }
            StoreKind::Redis => {
                for addr in addrs.take(count) {
                    let client = RedisClient::connect(addr, self.wait_replicas).await?;
                    clients.push(StoreClient::Redis(client));
                }
            }
        }
        Ok(clients)
    }

    async fn open_meridian(&self) -> Result<Client, meridian_client::Error> {
        let mut builder = Client::builder().endpoints(self.addrs.iter().cloned());
        if let Some(keyspace) = &self.keyspace {
            builder = builder.keyspace(keyspace);
        }
        if let Some(zone) = &self.zone {
            builder = builder.zone(zone).stay_in_zone();
        }
        builder.timeout(TIMEOUT).connect().await
    }
}

/// A client of one store that has at most one request in flight.
pub(super) enum StoreClient {
    Meridian(Client),
    Etcd(EtcdClient),
    Redis(RedisClient),
}

impl StoreClient {
    /// Writes a value durably.
    pub(super) async fn put(&mut self, key: Bytes, value: Bytes) -> Result<(), StoreError> {
        match self {
            Self::Meridian(client) => {
                client.put(key, value, &WriteOptions::default()).await?;
                Ok(())
            }
            Self::Etcd(client) => timeout(TIMEOUT, client.put(key, value)).await?,
            Self::Redis(client) => timeout(TIMEOUT, client.set(&key, &value)).await?,
        }
    }

    /// Reads a key that must exist. A miss is an error, because it is cheaper than the read that
    /// the table claims to measure.
    pub(super) async fn get(&mut self, key: Bytes) -> Result<(), StoreError> {
        let found = match self {
            Self::Meridian(client) => client.get(key, &ReadOptions::default()).await?.found,
            Self::Etcd(client) => timeout(TIMEOUT, client.get(key)).await??,
            Self::Redis(client) => timeout(TIMEOUT, client.get(&key)).await??,
        };
        if found {
            Ok(())
        } else {
            Err("a key that was written before the measurement was not found".into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_settings_accumulate_in_any_order() {
        let store: StoreConfig = "addr=a:1,pid=7,kind=redis,addr=b:2,pid=8,wait=2"
            .parse()
            .unwrap();
        assert_eq!((store.name.as_str(), store.wait_replicas), ("Redis", 2));
        assert_eq!(store.addrs, ["a:1", "b:2"]);
        assert_eq!(store.pids, [7, 8]);
    }

    #[test]
    fn invalid_settings_are_rejected_by_name() {
        for (text, expected) in [
            ("addr=a:1", "kind=meridian"),
            ("kind=etcd", "addr=HOST:PORT"),
            ("kind=etcd,a:1", "`a:1` is not KEY=VALUE"),
            (
                "kind=etcd,addr=a:1,wait=2",
                "`wait` is not a setting of etcd",
            ),
            ("kind=etcd,addr=a:1,pid=x", "pid=x"),
        ] {
            let error = text.parse::<StoreConfig>().unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
