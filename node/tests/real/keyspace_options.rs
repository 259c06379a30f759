//! Tests that creating, altering and restoring a keyspace apply all of its options in one step.

use std::collections::BTreeMap;

use meridian_client::{Admin, Client, KeyspaceOptions, reason};
use meridian_proto::admin::v1 as pb;

use crate::cluster::{Cluster, TIMEOUT};

async fn admin(cluster: &Cluster) -> Admin {
    let builder = Client::builder().endpoints([format!("{}:7400", cluster.nodes[0].ip)]);
    builder.timeout(TIMEOUT).connect().await.unwrap().admin()
}

fn named(settings: &[(&str, &str)]) -> BTreeMap<String, String> {
    settings
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()))
        .collect()
}

fn options(mode: &str, zones: &[&str], settings: &[(&str, &str)]) -> KeyspaceOptions {
    let policy = pb::Policy {
        mode: mode.to_owned(),
        zones: zones.iter().map(|zone| (*zone).to_owned()).collect(),
        ..pb::Policy::default()
    };
    KeyspaceOptions {
        policy,
        settings: named(settings),
        ..KeyspaceOptions::default()
    }
}

const LIMITS: [(&str, &str); 4] = [
    ("max-size", "1000000"),
    ("history", "60000"),
    ("leaders", "spread"),
    ("strict-zones", "on"),
];

#[tokio::test(flavor = "multi_thread")]
async fn settings_are_created_altered_and_restored_together() {
    let cluster = Cluster::start(&[1], &[]);
    let admin = admin(&cluster).await;

    let created = admin
        .create_keyspace_with("a", options("async", &[], &LIMITS))
        .await
        .unwrap();
    assert_eq!(created.settings, named(&LIMITS));

    let change = options(
        "",
        &[],
        &[("max-size", "0"), ("history", "5000"), ("leaders", "auto")],
    );
    let altered = admin.alter_keyspace("a", change).await.unwrap();
    assert_eq!(
        altered.settings,
        named(&[("history", "5000"), ("strict-zones", "on")])
    );

    let node = admin.nodes().remove(0);
    let begin = pb::RestoreBeginRequest {
        name: "b".to_owned(),
        backed_up_settings: created.settings,
        settings: named(&[("history", "7000")]),
        ..pb::RestoreBeginRequest::default()
    };
    let keyspace = node.restore_begin(begin).await.unwrap().keyspace;
    let end = node
        .restore_end(pb::RestoreEndRequest {
            keyspace,
            give_up: false,
        })
        .await;
    let mut expected = named(&LIMITS);
    expected.extend(named(&[("history", "7000")]));
    assert_eq!(end.unwrap().keyspace.unwrap().settings, expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_bad_setting_leaves_all_others_unapplied() {
    let cluster = Cluster::start(&[1], &[]);
    let admin = admin(&cluster).await;

    for bad in [
        ("colour", "red"),
        ("leaders", "everywhere"),
        ("read-leases", "all"),
    ] {
        let options = options("", &[], &[("max-size", "1000"), bad]);
        let created = admin.create_keyspace_with("a", options.clone()).await;
        assert_eq!(
            created.unwrap_err().reason(),
            reason::INVALID_ARGUMENT,
            "{bad:?}"
        );
        assert!(
            admin.alter_keyspace("default", options).await.is_err(),
            "{bad:?}"
        );
    }

    let listed = admin.list_keyspaces().await.unwrap();
    assert!(
        matches!(&listed[..], [only] if only.settings.is_empty()),
        "{listed:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn strict_keyspace_gets_another_zone_only_with_consent() {
    let cluster = Cluster::start(&[1, 1], &[]);
    let (admin, strict) = (admin(&cluster).await, [("strict-zones", "on")]);
    admin
        .create_keyspace_with("eu", options("async", &["a"], &strict))
        .await
        .unwrap();

    let unasked = admin
        .alter_keyspace("eu", options("", &["a", "b"], &[]))
        .await
        .unwrap_err();
    assert!(unasked.to_string().contains("copied to b"), "{unasked}");
    admin
        .alter_keyspace("eu", options("", &["a", "b"], &strict))
        .await
        .unwrap();
}

/// Lets each zone of the `async` keyspace `name` grant leases.
pub(crate) async fn allow_locks(cluster: &Cluster, name: &str) {
    let admin = admin(cluster).await;
    let per_zone = KeyspaceOptions {
        settings: named(&[("locks", "per-zone")]),
        ..KeyspaceOptions::default()
    };
    let altered =
        crate::cluster::eventually(async || admin.alter_keyspace(name, per_zone.clone()).await);
    altered.await.unwrap();
}
