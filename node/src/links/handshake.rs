//! The first frame of a link: who speaks, of which cluster, to whom.

use meridian_core::catalog::Catalog;
use meridian_core::ids::NodeId;
use meridian_proto::peer::v1::Handshake;
use meridian_tls::Identity;
use thiserror::Error;
use tonic::Status;

use super::place::PeerPlace;

/// Version of peer.v1 that this program speaks.
pub(super) const PROTOCOL: u32 = 1;

/// Why a link was refused.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(super) enum Refusal {
    /// The first frame is something else.
    #[error("the peer's first frame is not a handshake")]
    NoHandshake,
    /// Another version.
    #[error(
        "the connecting node uses peer protocol version {found}, but version {PROTOCOL} is required"
    )]
    Protocol { found: u32 },
    /// Another cluster.
    #[error("the connecting node belongs to cluster {found:?}, not to cluster {expected:?}")]
    Cluster { found: String, expected: String },
    /// An address that another node had.
    #[error(
        "the connection was meant for node {meant} but reached node {this}; check the peer addresses"
    )]
    NotMeant { meant: u64, this: NodeId },
    /// Nobody knows it.
    #[error("node {node} is not a known member of the cluster")]
    UnknownNode { node: u64 },
    /// It says it is who it is not.
    #[error("the connecting node claims to be {node}, but its certificate was issued to {found}")]
    Certificate { found: String, node: String },
    /// It has the id of another node.
    #[error(
        "the connecting node {node} reports its name as {found:?} but is registered as {expected:?}; correct its cluster file"
    )]
    Name {
        node: u64,
        found: String,
        expected: String,
    },
    /// It says it is where it is not.
    #[error(
        "the connecting node {node} reports its zone as {found:?} but is registered in zone {expected:?}; correct its cluster file"
    )]
    Zone {
        node: u64,
        found: String,
        expected: String,
    },
}

/// A node speaks for itself alone. Where plain text is taken, there is no certificate to go by.
pub(super) fn may_speak_as(certified: Option<&Identity>, node: &str) -> Result<(), Refusal> {
    match certified {
        Some(identity) if identity.name() != node => Err(Refusal::Certificate {
            found: identity.to_string(),
            node: node.to_owned(),
        }),
        Some(_) | None => Ok(()),
    }
}

/// What the other end is told. A node that was removed learns it by the code, and serves nobody from then on.
pub(super) fn told(refusal: &Refusal, catalog: &Catalog) -> Status {
    if let Refusal::UnknownNode { node } = refusal
        && catalog.has_removed(NodeId(*node))
    {
        return Status::not_found(format!("node {node} was removed from the cluster"));
    }
    Status::failed_precondition(refusal.to_string())
}

/// Judges a handshake. `place_of` tells where a node is known to be.
pub(super) fn judge(
    handshake: &Handshake,
    cluster: &str,
    this: NodeId,
    place_of: impl Fn(NodeId) -> Option<PeerPlace>,
) -> Result<(NodeId, PeerPlace), Refusal> {
    if handshake.protocol != PROTOCOL {
        return Err(Refusal::Protocol {
            found: handshake.protocol,
        });
    }
    if handshake.cluster != cluster {
        return Err(Refusal::Cluster {
            found: handshake.cluster.clone(),
            expected: cluster.to_owned(),
        });
    }
    if handshake.to != this.0 {
        return Err(Refusal::NotMeant {
            meant: handshake.to,
            this,
        });
    }
    let node = NodeId(handshake.node);
    let place = place_of(node).ok_or(Refusal::UnknownNode { node: node.0 })?;
    if place.zone_name != handshake.zone {
        let (found, expected) = (handshake.zone.clone(), place.zone_name);
        return Err(Refusal::Zone {
            node: node.0,
            found,
            expected,
        });
    }
    // Nodes of early releases do not say it.
    if !handshake.name.is_empty() && place.name != handshake.name {
        let (found, expected) = (handshake.name.clone(), place.name);
        return Err(Refusal::Name {
            node: node.0,
            found,
            expected,
        });
    }
    Ok((node, place))
}

#[cfg(test)]
mod tests {
    use super::*;
    use meridian_causal::ZoneId;

    fn good() -> Handshake {
        Handshake {
            protocol: PROTOCOL,
            cluster: "demo".into(),
            node: 2,
            zone: "eu".into(),
            to: 1,
            ..Handshake::default()
        }
    }

    fn judged(handshake: &Handshake) -> Result<NodeId, Refusal> {
        let place = PeerPlace {
            name: "n2".into(),
            zone: ZoneId(2),
            zone_name: "eu".into(),
            peer_addr: "127.0.0.1:1".into(),
            file_addr: None,
        };
        let place_of = |node: NodeId| (node == NodeId(2)).then(|| place.clone());
        judge(handshake, "demo", NodeId(1), place_of).map(|(node, _)| node)
    }

    #[test]
    fn a_known_node_of_the_cluster_is_welcome() {
        assert_eq!(judged(&good()), Ok(NodeId(2)));
    }

    #[test]
    fn a_certificate_speaks_for_its_own_node_alone() {
        let identity = Identity::new("demo", meridian_tls::Role::Node, "n2").unwrap();
        assert_eq!(may_speak_as(Some(&identity), "n2"), Ok(()));
        assert_eq!(may_speak_as(None, "n1"), Ok(()));
        let message = may_speak_as(Some(&identity), "n1").unwrap_err().to_string();
        assert!(message.ends_with("was issued to node n2"), "{message}");
    }

    #[test]
    fn whatever_does_not_fit_is_refused_by_name() {
        let cases = [
            (
                Handshake {
                    protocol: 9,
                    ..good()
                },
                "protocol version 9",
            ),
            (
                Handshake {
                    cluster: "prod".into(),
                    ..good()
                },
                "cluster \"prod\", not to cluster \"demo\"",
            ),
            (
                Handshake { to: 3, ..good() },
                "meant for node 3 but reached node 1",
            ),
            (
                Handshake { node: 7, ..good() },
                "node 7 is not a known member",
            ),
            (
                Handshake {
                    zone: "us".into(),
                    ..good()
                },
                "its zone as \"us\" but is registered in zone \"eu\"",
            ),
            (
                Handshake {
                    name: "n4".into(),
                    ..good()
                },
                "its name as \"n4\" but is registered as \"n2\"",
            ),
            (Handshake::default(), "protocol version 0"),
        ];
        for (handshake, expected) in cases {
            let message = judged(&handshake).unwrap_err().to_string();
            assert!(message.contains(expected), "{message}");
        }
    }

    #[test]
    fn a_node_that_was_removed_is_told_apart_from_one_that_is_to_come() {
        let mut catalog = Catalog {
            revision: 1,
            ..Catalog::default()
        };
        catalog.members.last_node = NodeId(4);
        let code = |node| told(&Refusal::UnknownNode { node }, &catalog).code();
        assert_eq!(code(4), tonic::Code::NotFound);
        assert_eq!(code(5), tonic::Code::FailedPrecondition);
        assert!(!Catalog::default().has_removed(NodeId(0)));
    }
}
