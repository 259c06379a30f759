//! Names by which a node is reached from its own machine alone, though nobody has said that it should be.
//!
//! Debian gives a machine's own name the address 127.0.1.1.

use std::net::{IpAddr, SocketAddr};

/// An address that no other machine reaches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlyHere {
    /// The setting that has it.
    pub setting: &'static str,
    /// As it is written there.
    pub address: String,
    /// Where it leads.
    pub found: IpAddr,
}

impl OnlyHere {
    /// If it is so of what a setting says, by the addresses that were found.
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

/// Whether a `host:port` has a name that does not itself say that it means this machine.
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
