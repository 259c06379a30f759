//! Detects host names that unintentionally resolve only to loopback, which makes the node
//! unreachable from other machines.
//!
//! For example, Debian maps a machine's own host name to 127.0.1.1.

use std::net::{IpAddr, SocketAddr};

/// A configured address whose host name resolves only to loopback, so that other machines cannot
/// connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoopbackName {
    /// The setting that contains the address.
    pub setting: &'static str,
    /// The address as configured.
    pub address: String,
    /// The loopback address that the host name resolves to.
    pub found: IpAddr,
}

impl LoopbackName {
    /// Returns a `LoopbackName` if `address` has an ordinary host name and all of its resolved
    /// addresses, `found`, are loopback addresses.
    pub(super) fn detect(
        setting: &'static str,
        address: &str,
        found: &[SocketAddr],
    ) -> Option<Self> {
        let first = found
            .first()
            .filter(|_| is_ordinary_host_name(address))?
            .ip();
        let is_loopback_only = found.iter().all(|addr| addr.ip().is_loopback());
        is_loopback_only.then(|| Self {
            setting,
            address: address.to_owned(),
            found: first,
        })
    }

    pub(super) fn warn(&self) {
        let Self {
            setting,
            address,
            found,
        } = self;
        tracing::warn!(
            setting,
            address,
            %found,
            "the host name of a listen address resolves to a loopback address, so other machines cannot connect to it"
        );
    }
}

/// Returns whether the host in `host:port` is an ordinary host name, as opposed to an IP address or
/// an explicit loopback name such as `localhost`.
pub(super) fn is_ordinary_host_name(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).trim_end_matches('.');
    let host = host.to_ascii_lowercase();
    let is_explicit_loopback = host
        .split(['.', '-'])
        .any(|word| ["localhost", "loopback", "localhost4", "localhost6"].contains(&word));
    !is_explicit_loopback && host.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn detect(address: &str, found: &[&str]) -> Option<LoopbackName> {
        let found: Vec<SocketAddr> = found.iter().map(|addr| addr.parse().unwrap()).collect();
        LoopbackName::detect("redis_addr", address, &found)
    }

    #[test]
    fn name_that_resolves_to_loopback_is_reported_with_its_address() {
        let reported = detect("host1:6379", &["127.0.1.1:6379"]).unwrap();
        assert_eq!(
            (reported.setting, &*reported.address),
            ("redis_addr", "host1:6379")
        );
        assert_eq!(reported.found.to_string(), "127.0.1.1");
        assert!(detect("host1:6379", &["127.0.1.1:6379", "[::1]:6379"]).is_some());
    }

    #[test]
    fn explicit_loopback_and_reachable_names_are_not_reported() {
        let loopback = ["127.0.0.1:1"];
        for address in [
            "127.0.1.1:1",
            "[::1]:1",
            "localhost:1",
            "LocalHost.:1",
            "ip6-localhost:1",
            "localhost.localdomain:1",
            "n1.localhost:1",
        ] {
            assert_eq!(detect(address, &loopback), None, "{address}");
        }
        assert_eq!(detect("host1:1", &["10.0.0.1:1", "127.0.1.1:1"]), None);
        assert_eq!(detect("host1:1", &[]), None);
    }
}
