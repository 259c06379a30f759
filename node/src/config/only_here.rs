//! Detects host names that unintentionally resolve only to loopback, which makes the node
//! unreachable from other machines.
//!
//! For example, Debian maps a machine's own host name to 127.0.1.1.

use std::net::{IpAddr, SocketAddr};

/// A configured address whose host name resolves only to loopback, so that other machines cannot
/// connect to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlyHere {
    /// The setting that contains the address.
    pub setting: &'static str,
    /// The address as configured.
    pub address: String,
    /// The loopback address that the host name resolves to.
    pub found: IpAddr,
}

impl OnlyHere {
    /// Returns a `LoopbackName` if `address` has an ordinary host name and all of its resolved
    /// addresses, `found`, are loopback addresses.
    pub(super) fn judge(
        setting: &'static str,
        address: &str,
        found: &[SocketAddr],
    ) -> Option<Self> {
        let first = found.first().filter(|_| is_name(address))?.ip();
        let is_only_here = found.iter().all(|one| one.ip().is_loopback());
        is_only_here.then(|| Self {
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
pub(super) fn is_name(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']).trim_end_matches('.');
    let host = host.to_ascii_lowercase();
    let says_so = host
        .split(['.', '-'])
        .any(|word| ["localhost", "loopback", "localhost4", "localhost6"].contains(&word));
    !says_so && host.parse::<IpAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn judge(address: &str, found: &[&str]) -> Option<OnlyHere> {
        let found: Vec<SocketAddr> = found.iter().map(|one| one.parse().unwrap()).collect();
        OnlyHere::judge("redis_addr", address, &found)
    }

    #[test]
    fn a_name_that_leads_back_to_the_machine_is_told_with_its_address() {
        let told = judge("host1:6379", &["127.0.1.1:6379"]).unwrap();
        assert_eq!((told.setting, &*told.address), ("redis_addr", "host1:6379"));
        assert_eq!(told.found.to_string(), "127.0.1.1");
        assert!(judge("host1:6379", &["127.0.1.1:6379", "[::1]:6379"]).is_some());
    }

    #[test]
    fn whoever_wants_this_machine_alone_or_is_reached_is_told_nothing() {
        let here = ["127.0.0.1:1"];
        for address in [
            "127.0.1.1:1",
            "[::1]:1",
            "localhost:1",
            "LocalHost.:1",
            "ip6-localhost:1",
            "localhost.localdomain:1",
            "n1.localhost:1",
        ] {
            assert_eq!(judge(address, &here), None, "{address}");
        }
        assert_eq!(judge("host1:1", &["10.0.0.1:1", "127.0.1.1:1"]), None);
        assert_eq!(judge("host1:1", &[]), None);
    }
}
