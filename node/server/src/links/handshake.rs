//! Validates the first frame of a link, which identifies the sender, its cluster and the intended
//! receiver.

use meridian_core::catalog::Catalog;
use meridian_core::catalog::grant_policy::GrantPolicy;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::{GrantSetting, Handshake};
use meridian_tls::Identity;
use thiserror::Error;
use tonic::Status;

use super::peer_address::PeerAddress;

/// The version of the `peer.v1` protocol that this build implements.
pub(crate) const PROTOCOL: u32 = 1;

/// The reason that an incoming link was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum LinkRejection {
    /// The first frame is not a handshake.
    #[error("the peer's first frame is not a handshake")]
    NoHandshake,
    /// The peer uses a different protocol version.
    #[error(
        "the connecting node uses peer protocol version {found}, but version {PROTOCOL} is required"
    )]
    Protocol { found: u32 },
    /// The peer's release cannot reach the floor.
    #[error(
        "node {node} supports only feature level {level}, so it cannot run beside this release. {}",
        crate::status::floor::WAYS_OUT
    )]
    TooOld { node: String, level: u32 },
    /// The peer belongs to a different cluster.
    #[error("the connecting node belongs to cluster {found:?}, not to cluster {expected:?}")]
    Cluster { found: String, expected: String },
    /// The peer meant to reach another node, which may have had this address before.
    #[error(
        "the connection was meant for node {meant} but reached node {this}; check the peer addresses"
    )]
    WrongRecipient { meant: u64, this: NodeId },
    /// The peer is not a known member of the cluster.
    #[error("node {node} is not a known member of the cluster")]
    UnknownNode { node: u64 },
    /// The peer's certificate was issued to a different name than the one that it claims.
    #[error("the connecting node claims to be {node}, but its certificate was issued to {found}")]
    Certificate { found: String, node: String },
    /// The peer uses the id of a node with a different name.
    #[error(
        "the connecting node {node} reports its name as {found:?} but is registered as {expected:?}; correct its cluster file"
    )]
    Name {
        node: u64,
        found: String,
        expected: String,
    },
    /// The peer reports a different zone than the one that it is registered in.
    #[error(
        "the connecting node {node} reports its zone as {found:?} but is registered in zone {expected:?}; correct its cluster file"
    )]
    Zone {
        node: u64,
        found: String,
        expected: String,
    },
}

pub(super) const fn grant_setting_to_wire(setting: GrantPolicy) -> GrantSetting {
    match setting {
        GrantPolicy::ByCertificate => GrantSetting::ByCertificate,
        GrantPolicy::Required => GrantSetting::Required,
        GrantPolicy::Optional => GrantSetting::Optional,
    }
}

pub(crate) const fn grant_setting_from_wire(setting: GrantSetting) -> GrantPolicy {
    match setting {
        GrantSetting::ByCertificate => GrantPolicy::ByCertificate,
        GrantSetting::Required => GrantPolicy::Required,
        GrantSetting::Optional => GrantPolicy::Optional,
    }
}

/// Checks that the peer's certificate was issued to `node`, so that no node can impersonate
/// another. A plain-text connection has no certificate to check.
pub(crate) fn check_certificate(
    presented: Option<&Identity>,
    node: &str,
) -> Result<(), LinkRejection> {
    match presented {
        Some(identity) if identity.name() != node => Err(LinkRejection::Certificate {
            found: identity.to_string(),
            node: node.to_owned(),
        }),
        Some(_) | None => Ok(()),
    }
}

/// Converts a rejection to the status that is sent to the peer. The code `NotFound` notifies a node
/// that it was removed, after which it stops serving clients.
pub(crate) fn rejection_status(rejection: &LinkRejection, catalog: &Catalog) -> Status {
    if let LinkRejection::UnknownNode { node } = rejection
        && catalog.has_removed(NodeId(*node))
    {
        return Status::not_found(format!("node {node} was removed from the cluster"));
    }
    Status::failed_precondition(rejection.to_string())
}

/// Validates a handshake and returns the sender's id and address. `address_of` looks up the address
/// of a known node.
pub(crate) fn validate_handshake(
    handshake: &Handshake,
    cluster: &str,
    this: NodeId,
    address_of: impl Fn(NodeId) -> Option<PeerAddress>,
) -> Result<(NodeId, PeerAddress), LinkRejection> {
    if handshake.protocol != PROTOCOL {
        return Err(LinkRejection::Protocol {
            found: handshake.protocol,
        });
    }
    if handshake.cluster != cluster {
        return Err(LinkRejection::Cluster {
            found: handshake.cluster.clone(),
            expected: cluster.to_owned(),
        });
    }
    if handshake.to != this.0 {
        return Err(LinkRejection::WrongRecipient {
            meant: handshake.to,
            this,
        });
    }
    let node = NodeId(handshake.node);
    let address = address_of(node).ok_or(LinkRejection::UnknownNode { node: node.0 })?;
    if address.zone_name != handshake.zone {
        let (found, expected) = (handshake.zone.clone(), address.zone_name);
        return Err(LinkRejection::Zone {
            node: node.0,
            found,
            expected,
        });
    }
    // Nodes of early releases do not send their name.
    if !handshake.name.is_empty() && address.name != handshake.name {
        let (found, expected) = (handshake.name.clone(), address.name);
        return Err(LinkRejection::Name {
            node: node.0,
            found,
            expected,
        });
    }
    Ok((node, address))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::ZoneId;

    fn valid_handshake() -> Handshake {
        Handshake {
            protocol: PROTOCOL,
            cluster: "demo".into(),
            node: 2,
            zone: "eu".into(),
            to: 1,
            ..Handshake::default()
        }
    }

    fn validate(handshake: &Handshake) -> Result<NodeId, LinkRejection> {
        let address = PeerAddress {
            name: "n2".into(),
            zone: ZoneId(2),
            zone_name: "eu".into(),
            peer_addr: "127.0.0.1:1".into(),
            file_addr: None,
        };
        let address_of = |node: NodeId| (node == NodeId(2)).then(|| address.clone());
        validate_handshake(handshake, "demo", NodeId(1), address_of).map(|(node, _)| node)
    }

    #[test]
    fn known_cluster_member_is_accepted() {
        assert_eq!(validate(&valid_handshake()), Ok(NodeId(2)));
    }

    #[test]
    fn certificate_is_valid_only_for_its_own_node() {
        let identity = Identity::new("demo", meridian_tls::Role::Node, "n2").unwrap();
        assert_eq!(check_certificate(Some(&identity), "n2"), Ok(()));
        assert_eq!(check_certificate(None, "n1"), Ok(()));
        let message = check_certificate(Some(&identity), "n1")
            .unwrap_err()
            .to_string();
        assert!(message.ends_with("was issued to node n2"), "{message}");
    }

    #[test]
    fn rejection_names_the_mismatched_field() {
        let cases = [
            (
                Handshake {
                    protocol: 9,
                    ..valid_handshake()
                },
                "protocol version 9",
            ),
            (
                Handshake {
                    cluster: "prod".into(),
                    ..valid_handshake()
                },
                "cluster \"prod\", not to cluster \"demo\"",
            ),
            (
                Handshake {
                    to: 3,
                    ..valid_handshake()
                },
                "meant for node 3 but reached node 1",
            ),
            (
                Handshake {
                    node: 7,
                    ..valid_handshake()
                },
                "node 7 is not a known member",
            ),
            (
                Handshake {
                    zone: "us".into(),
                    ..valid_handshake()
                },
                "its zone as \"us\" but is registered in zone \"eu\"",
            ),
            (
                Handshake {
                    name: "n4".into(),
                    ..valid_handshake()
                },
                "its name as \"n4\" but is registered as \"n2\"",
            ),
            (Handshake::default(), "protocol version 0"),
        ];
        for (handshake, expected) in cases {
            let message = validate(&handshake).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn removed_node_gets_a_different_code_than_a_node_not_yet_added() {
        let mut catalog = Catalog {
            revision: 1,
            ..Catalog::default()
        };
        catalog.members.last_node = NodeId(4);
        let code = |node| rejection_status(&LinkRejection::UnknownNode { node }, &catalog).code();
        assert_eq!(code(4), tonic::Code::NotFound);
        assert_eq!(code(5), tonic::Code::FailedPrecondition);
        assert!(!Catalog::default().has_removed(NodeId(0)));
    }
}
