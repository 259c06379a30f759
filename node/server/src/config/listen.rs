//! Determines a node's listen addresses. The node listens on every IP address that its configured
//! host names resolve to, unless the configuration file overrides them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};

use meridian_core::config::NodeSeed;

use super::error::ConfigError;
use super::loopback_names::{LoopbackName, is_ordinary_host_name};
use super::{Args, ConfigFile, ValidatedClusterFile};

/// A function that resolves `host:port` to socket addresses: the system resolver, or a stub in
/// tests.
pub(super) type AddressResolver<'a> = &'a dyn Fn(&str) -> io::Result<Vec<SocketAddr>>;

/// Resolves `address` with the system resolver.
pub(super) fn system_resolver(address: &str) -> io::Result<Vec<SocketAddr>> {
    address.to_socket_addrs().map(Iterator::collect)
}

/// The listen addresses of each service. The list of an optional service, such as metrics or Redis,
/// may be empty.
#[derive(Clone, Debug)]
pub(super) struct ListenAddrs {
    pub(super) clients: Vec<SocketAddr>,
    pub(super) peers: Vec<SocketAddr>,
    pub(super) metrics: Vec<SocketAddr>,
    pub(super) redis: Vec<SocketAddr>,
    pub(super) console: Vec<SocketAddr>,
    /// The configured addresses whose host name unexpectedly resolves only to loopback.
    pub(super) loopback_names: Vec<LoopbackName>,
}

/// Default port of the web console.
const CONSOLE_PORT: u16 = 7404;

/// Returns the default address of the web console, which is reachable only from this machine.
///
/// The node's own loopback client address is preferred, so that nodes that share a machine use
/// different console addresses.
fn default_console_addr(clients: &[SocketAddr]) -> SocketAddr {
    let ip = clients.iter().map(SocketAddr::ip).find(IpAddr::is_loopback);
    let ip = ip.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
    SocketAddr::new(ip, CONSOLE_PORT)
}

impl ListenAddrs {
    pub(super) fn resolve(
        file: &ConfigFile,
        args: &Args,
        cluster: &ValidatedClusterFile,
        node: &NodeSeed,
        resolve: AddressResolver<'_>,
    ) -> Result<Self, ConfigError> {
        let mut loopback_names = Vec::new();
        let mut found = |setting: &'static str, address: &str| {
            let found = resolve_all(setting, address, resolve)?;
            loopback_names.extend(LoopbackName::detect(setting, address, &found));
            Ok::<_, ConfigError>(found)
        };
        let mut service = |names: [&'static str; 2], configured: Option<&String>, address: &str| {
            if let Some(configured) = configured {
                return found(names[1], configured);
            }
            let found = found(names[0], address)?;
            check_reachable(names, address, &found, cluster, resolve)?;
            Ok(found)
        };
        let clients = service(["addr", "listen"], file.listen.as_ref(), &node.addr)?;
        let configured = file.listen_peer.as_ref();
        let peers = service(["peer_addr", "listen_peer"], configured, &node.peer_addr)?;
        let metrics = cluster.metrics_addrs.get(&node.id.0);
        let metrics = metrics.map(|address| ("metrics_addr", address));
        let configured = file.listen_metrics.as_ref();
        let metrics = configured
            .map(|configured| ("listen_metrics", configured))
            .or(metrics);
        let metrics = metrics.map(|(setting, address)| found(setting, address));
        let redis = args.redis_addr.as_ref().or(file.redis_addr.as_ref());
        let redis = redis.map(|address| found("redis_addr", address));
        let configured = args.console_addr.as_ref().or(file.console_addr.as_ref());
        let console = match configured.map(String::as_str) {
            Some("off") => Vec::new(),
            Some(configured) => found("console_addr", configured)?,
            None => vec![default_console_addr(&clients)],
        };
        let (metrics, redis) = (metrics.transpose()?, redis.transpose()?);
        loopback_names.iter().for_each(LoopbackName::warn);
        Ok(Self {
            clients,
            peers,
            metrics: metrics.unwrap_or_default(),
            redis: redis.unwrap_or_default(),
            console,
            loopback_names,
        })
    }

    pub(super) fn all(&self) -> Vec<SocketAddr> {
        let all = [
            &self.clients,
            &self.peers,
            &self.metrics,
            &self.redis,
            &self.console,
        ];
        all.into_iter().flatten().copied().collect()
    }
}

fn resolve_all(
    field: &'static str,
    address: &str,
    resolve: AddressResolver<'_>,
) -> Result<Vec<SocketAddr>, ConfigError> {
    let bad = |reason: String| ConfigError::BadAddress {
        field,
        address: address.to_owned(),
        reason,
    };
    let mut found = resolve(address).map_err(|error| bad(error.to_string()))?;
    found.sort_unstable();
    found.dedup();
    if found.is_empty() {
        return Err(bad(
            "the host name does not resolve to any IP address".to_owned()
        ));
    }
    Ok(found)
}

/// Rejects a listen address whose host name resolves only to loopback, if the cluster spans several
/// machines (some node has a non-loopback peer address).
fn check_reachable(
    [field, setting]: [&'static str; 2],
    address: &str,
    found: &[SocketAddr],
    cluster: &ValidatedClusterFile,
    resolve: AddressResolver<'_>,
) -> Result<(), ConfigError> {
    let Some(first) = found.first().filter(|_| is_ordinary_host_name(address)) else {
        return Ok(());
    };
    if found.iter().any(|addr| !addr.ip().is_loopback()) {
        return Ok(());
    }
    let is_remote = |node: &NodeSeed| {
        let found = resolve(&node.peer_addr).unwrap_or_default();
        found.iter().any(|addr| !addr.ip().is_loopback())
    };
    if cluster.seed.nodes.iter().any(is_remote) {
        return Err(ConfigError::LoopbackName {
            field,
            address: address.to_owned(),
            found: first.ip(),
            setting,
            port: first.port(),
        });
    }
    Ok(())
}
