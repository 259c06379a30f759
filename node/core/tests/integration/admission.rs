//! Tests how a zone admits the new disk of a node, and how a core reopens a replica.

use std::sync::Arc;

use meridian_causal::ZoneId;
use meridian_core::Input;
use meridian_core::api::node_requests::{NodeAdd, NodeRequest};
use meridian_core::api::peer_message::{AdmissionMessage, PeerMessage};
use meridian_core::api::request::{GroupStatus, LocalRequest, Response};
use meridian_core::api::store_validity::{StoreRejection, StoreValidity};
use meridian_core::catalog::feature_level::VersionAnnouncement;
use meridian_core::catalog::{Catalog, NodeRecord, Policy};
use meridian_core::ids::{GroupId, KeyspaceId};
use meridian_core::scripted::Envelope;
use meridian_core::store::keys::NodeIdentityKey;

use crate::cores::{Cluster, TestScript, node_id};
use meridian_storage::Read;

const SETTLE_MS: u64 = 10_000;

/// Returns a zone of three nodes that are connected.
fn zone(script: TestScript) -> Cluster {
    let mut cluster = script.bootstrap(3_000, SETTLE_MS);
    for (to, from) in (0..9).map(|pair| (pair / 3, pair % 3)) {
        let announcement = Some(VersionAnnouncement::default());
        cluster.input(
            to,
            Input::VersionAnnounced {
                node: node_id(from),
                announcement,
            },
        );
    }
    cluster.run(SETTLE_MS);
    cluster
}

fn three_nodes() -> TestScript {
    TestScript::new(1, 3, 2, Policy::default())
}

fn groups(cluster: &mut Cluster, node: usize) -> Vec<GroupStatus> {
    let Ok(Response::Groups(groups)) = cluster.call(node, LocalRequest::Groups) else {
        panic!("node {node} reports no groups")
    };
    groups
}

fn control_leader(cluster: &mut Cluster) -> usize {
    let leads = |group: &GroupStatus| group.group == GroupId::CONTROL && group.is_leader;
    (0..3)
        .find(|node| groups(cluster, *node).iter().any(leads))
        .unwrap()
}

fn record(cluster: &Cluster, asked: usize, node: usize) -> NodeRecord {
    let catalog = cluster.nodes[asked].core.as_ref().unwrap().catalog();
    catalog.nodes[&node_id(node)].clone()
}

/// A wiped node knows only the nodes of its cluster file, and the leader may have joined later.
#[test]
fn wiped_node_that_cannot_ask_the_control_leader_is_admitted_through_another_node() {
    let mut cluster = zone(three_nodes());
    let leader = control_leader(&mut cluster);
    let wiped = (leader + 1) % 3;

    cluster.blocked_links.insert((wiped, leader));
    cluster.script.delay_if =
        Some(|_, envelope| matches!(envelope.message, PeerMessage::Relayed(_)));
    cluster.wipe(wiped);
    cluster.run(SETTLE_MS);

    assert_eq!(control_leader(&mut cluster), leader);
    assert_eq!(record(&cluster, leader, wiped).generation, 1);
}

#[test]
fn late_report_of_an_earlier_disk_does_not_replace_the_current_one() {
    let mut cluster = zone(three_nodes());
    cluster.wipe(2);
    cluster.run(SETTLE_MS);
    let current = record(&cluster, 0, 2);
    assert_eq!(current.generation, 1);
    let report = |generation| NodeRequest::Admit {
        node: node_id(2),
        store: 77,
        wiped: true,
        generation,
    };

    cluster.call(0, report(0)).unwrap();
    assert_eq!(record(&cluster, 0, 2), current);

    cluster.call(0, report(1)).unwrap();
    assert_eq!(record(&cluster, 0, 2).generation, 2);
}

/// Adds a fourth node that never hears from the first disk of node 0, wipes that node, and passes its
/// hello to the fourth. Returns whether the fourth confirms the new disk as the only one it knows.
fn is_new_disk_confirmed_by_a_later_node(has_catalog: bool) -> bool {
    let mut cluster = zone(three_nodes());
    cluster.stop(0);
    cluster.run(SETTLE_MS);
    let add = NodeAdd {
        id: None,
        name: "n3".to_owned(),
        zone: ZoneId(1),
        addr: "n3:7400".to_owned(),
        peer_addr: "n3:7401".to_owned(),
    };
    cluster.call(1, NodeRequest::Add(add)).unwrap();
    cluster.add_nodes(1);
    cluster.isolated[3] = !has_catalog;
    cluster.messages.clear();
    cluster.run(SETTLE_MS);
    assert_eq!(
        cluster.nodes[3].core.as_ref().unwrap().catalog().revision > 0,
        has_catalog
    );

    cluster.isolated[3] = false;
    cluster.script.delay_if = Some(|_, _| true);
    cluster.wipe(0);
    cluster.run(500);
    let is_hello = |envelope: &Envelope| {
        envelope.from == 0
            && matches!(
                envelope.message,
                PeerMessage::Admission(AdmissionMessage::Hello { .. })
            )
    };
    let hello = std::mem::take(&mut cluster.intercepted)
        .into_iter()
        .find(is_hello);
    cluster.deliver(Envelope {
        to: 3,
        ..hello.unwrap()
    });

    cluster.intercepted.iter().any(|envelope| {
        matches!(envelope.message, PeerMessage::Admission(AdmissionMessage::HelloResponse { store, on_record, .. }) if store == on_record)
    })
}

/// A confirmed disk would vote again under the old replica id.
#[test]
fn node_that_joined_later_does_not_confirm_the_new_disk_of_an_initial_member() {
    assert!(!is_new_disk_confirmed_by_a_later_node(true));
    assert!(!is_new_disk_confirmed_by_a_later_node(false));
}

/// Wipes a node, and passes it these responses to its hello, each as the generation under which the
/// store is admitted and that of the store that it replaces. Returns the store's state.
fn state_after_responses(responses: &[(Option<u32>, Option<u32>)]) -> (Option<u32>, StoreValidity) {
    let mut cluster = zone(three_nodes());
    cluster.isolate(2);
    cluster.wipe(2);
    cluster.run(500);
    let identity = |cluster: &Cluster| {
        let key = NodeIdentityKey::encode();
        let record = cluster.nodes[2].engine.get(&key).unwrap().unwrap();
        NodeIdentityKey::decode_record(&key, &record).unwrap()
    };

    for &(admitted, replaced_by) in responses {
        let response = AdmissionMessage::HelloResponse {
            store: identity(&cluster).store,
            on_record: 0,
            admitted,
            replaced_by,
            run: 0,
            earlier_progress: 0,
        };
        cluster.deliver(Envelope {
            from: 0,
            to: 2,
            message: PeerMessage::Admission(response),
        });
    }

    let validity = cluster.nodes[2].core.as_ref().unwrap().store_validity();
    (identity(&cluster).admitted_generation, validity)
}

/// A quorum recovery skips 1,000 generations. The zones that it left behind may return with a quorum
/// of their own.
#[test]
fn wiped_node_joins_the_survivors_of_a_recovery_and_never_serves_the_lost_history() {
    let (survivors_know_another, survivors_admit) = ((None, Some(1_003)), (Some(1_004), None));
    let lost_zones_admit = (Some(1), None);

    assert_eq!(
        state_after_responses(&[survivors_know_another, lost_zones_admit, survivors_admit]),
        (Some(1_004), StoreValidity::Valid)
    );
    assert_eq!(
        state_after_responses(&[lost_zones_admit, survivors_admit]),
        (Some(1), StoreValidity::Rejected(StoreRejection::Replaced))
    );
}

/// The new replica must not load the old log, whose data is being erased.
#[test]
fn replica_placed_on_a_core_that_is_erasing_it_starts_empty() {
    let mut script = three_nodes();
    script.core_count = 2;
    let mut cluster = zone(script);
    cluster.isolate(2);
    let applied = |cluster: &mut Cluster| {
        let (id, input) = cluster.next_request(2, LocalRequest::Groups, 1_000);
        cluster.drive(2, 1, vec![input], usize::MAX);
        let Some(Ok(Response::Groups(groups))) = cluster.take_response(id) else {
            panic!("the second core reports no groups")
        };
        groups[0].applied
    };
    let before = applied(&mut cluster);

    let mut placed = Catalog::clone(&cluster.catalog());
    let mut removed = placed.clone();
    for group in &mut removed
        .keyspaces
        .get_mut(&KeyspaceId::DEFAULT)
        .unwrap()
        .groups
    {
        group.voters.retain(|voter| voter.node() != node_id(2));
    }
    removed.revision += 1;
    placed.revision += 2;
    let inputs = [removed, placed].map(|catalog| Input::Catalog(Arc::new(catalog)));
    cluster.drive(2, 1, inputs.into(), usize::MAX);
    cluster.run(100);

    let after = applied(&mut cluster);
    assert!(after < before, "applied {before} entries, and then {after}");
}
