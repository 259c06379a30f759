//! Tests that erased prefixes, deleted keyspaces and old history leave every API and every file.

mod file_search;
mod tenant;

use std::time::{Duration, Instant};

use meridian_client::{
    Client, Effect, Error, KeyspaceOptions, NodeAdmin, OpId, ReadLevel, ReadOptions, Revision,
    ScanQuery, WatchQuery, WriteOptions, reason,
};
use meridian_proto::admin::v1 as pb;
use prost::Message as _;

use crate::cluster::{Cluster, TIMEOUT, eventually};
use file_search::{contains, files_with};
use tenant::Tenant;

const ERASED: Tenant = Tenant("Qz7xKp3WvB9m");
const KEPT: Tenant = Tenant("Hd5rTy8NcL2f");

/// The name, the mode and the conflict policy of each keyspace.
const KEYSPACES: [(&str, &str, &str); 4] = [
    ("siblings", "async", "siblings"),
    ("newest", "async", "newest"),
    ("sync", "sync", ""),
    ("mirrored", "snapshot", ""),
];

async fn connect(cluster: &Cluster, zone: &str) -> Client {
    let endpoints = cluster.nodes.iter().map(|node| format!("{}:7400", node.ip));
    let builder = Client::builder()
        .endpoints(endpoints)
        .zone(zone)
        .stay_in_zone();
    builder.timeout(TIMEOUT).connect().await.unwrap()
}

async fn create(client: &Client, (name, mode, conflicts): (&str, &str, &str)) -> Client {
    let options = KeyspaceOptions {
        shards: 2,
        ..KeyspaceOptions::default()
    };
    let mut options = options.index("by-owner", "", &["owner:text"]);
    (options.policy.mode, options.policy.conflicts) = (mode.into(), conflicts.into());
    if mode == "async" {
        options = options
            .setting("locks", "per-zone")
            .setting("pops", "anywhere");
    } else if mode == "snapshot" {
        options.policy.home = "a".into();
    }
    eventually(async || {
        client
            .admin()
            .create_keyspace_with(name, options.clone())
            .await
    })
    .await
    .unwrap();
    client.keyspace(name)
}

async fn erase_until(
    client: &Client,
    (keyspace, prefix): (&str, &str),
    mut on_progress: impl AsyncFnMut(&pb::EraseResponse),
) -> Result<pb::EraseResponse, Error> {
    let request = pb::EraseRequest {
        keyspace: keyspace.into(),
        prefix: prefix.to_owned().into(),
    };
    let start = async |node: NodeAdmin| node.erase(request.clone()).await;
    let (mut erasure, mut last) = (
        client.admin().any_node(start).await?,
        pb::EraseResponse::default(),
    );
    while let Some(progress) = erasure.next().await? {
        on_progress(&progress).await;
        last = progress;
    }
    Ok(last)
}

async fn erase(client: &Client, keyspace: &str, prefix: &str) -> Result<pb::EraseResponse, Error> {
    let started = Instant::now();
    let check_time = async |progress: &pb::EraseResponse| {
        assert!(started.elapsed() < 3 * TIMEOUT, "{progress:?}");
    };
    Box::pin(erase_until(client, (keyspace, prefix), check_time)).await
}

async fn erase_everywhere(client: &Client, prefix: &str) -> Vec<u64> {
    let erasures = KEYSPACES.map(|(name, ..)| erase(client, name, prefix));
    let ended = futures::future::join_all(erasures).await;
    ended.into_iter().map(|last| last.unwrap().keys).collect()
}

/// Makes zones `a` and `b` write the same keys during a partition.
async fn write_conflicts(cluster: &Cluster, admin: &Client) {
    let clients = [connect(cluster, "a").await, connect(cluster, "b").await];
    for (node, other) in admin
        .admin()
        .nodes()
        .iter()
        .flat_map(|node| [(node, "b"), (node, "c")])
    {
        let (from, to) = ("a".into(), other.into());
        node.fault_block(pb::FaultBlockRequest {
            from,
            to,
            one_way: false,
        })
        .await
        .unwrap();
    }
    for (client, keyspace) in clients
        .iter()
        .flat_map(|client| [(client, "siblings"), (client, "newest")])
    {
        for tenant in [ERASED, KEPT] {
            let value = format!("{} in {}", tenant.0, client.zone());
            client
                .open(keyspace)
                .put(tenant.key("conflict"), value)
                .await
                .unwrap();
        }
    }
    for node in admin.admin().nodes() {
        node.fault_heal(pb::FaultHealRequest::default())
            .await
            .unwrap();
    }
}

async fn split(client: &Client, name: &str) {
    let options = KeyspaceOptions {
        shards: 4,
        ..KeyspaceOptions::default()
    };
    eventually(async || client.admin().alter_keyspace(name, options.clone()).await)
        .await
        .unwrap();
}

/// Returns everything that scans, explanations, leases and backups tell about a keyspace in one zone.
async fn read_everything(client: &Client, keyspace: &str) -> Vec<u8> {
    let (client, mut found) = (client.keyspace(keyspace), Vec::new());
    let read = ReadOptions::level(ReadLevel::Eventual);
    let query = ScanQuery {
        read: read.clone(),
        ..ScanQuery::default()
    };
    let mut scan = client.scan(query).with_large_maps(true);
    while let Some(page) = scan.next_entries().await.unwrap() {
        found.extend(page.iter().flat_map(|entry| entry.key.to_vec()));
    }
    if keyspace != "mirrored" {
        let versions = client
            .every_version(ERASED.key("conflict"), &read)
            .await
            .unwrap();
        found.extend(
            versions
                .siblings
                .iter()
                .flat_map(|sibling| sibling.value.to_vec()),
        );
        found.extend(format!("{:?}", client.lease_list("").await.unwrap()).bytes());
    }

    let node = client.admin().nodes().swap_remove(0);
    let shards = node
        .keyspace_show(pb::KeyspaceShowRequest {
            name: keyspace.into(),
        })
        .await;
    for shard in 0..shards.unwrap().keyspace.unwrap().shards {
        let mut request = pb::ChangedRequest {
            keyspace: keyspace.into(),
            shard,
            stale: true,
            large_maps: true,
            ..pb::ChangedRequest::default()
        };
        loop {
            let page = node.backup_changed(request.clone()).await.unwrap();
            found.extend(page.encode_to_vec());
            request.from = page.next;
            if request.from.is_empty() {
                break;
            }
        }
    }
    found
}

async fn read_usage_reports(client: &Client) -> Vec<u8> {
    let node = client.admin().nodes().swap_remove(0);
    let all = pb::SlowLogRequest {
        limit: 1000,
        ..pb::SlowLogRequest::default()
    };
    let (log, top) = (
        node.slow_log(all).await,
        node.top(pb::TopRequest::default()).await,
    );
    [log.unwrap().encode_to_vec(), top.unwrap().encode_to_vec()].concat()
}

/// Returns the revision of a keyspace's present state.
async fn current_revision(client: &Client) -> Revision {
    client
        .watch(WatchQuery::prefix(""))
        .next_batch()
        .await
        .unwrap()
        .revision
}

/// Returns the first events after `revision`.
async fn replay(client: &Client, revision: &Revision) -> Result<usize, Error> {
    let mut watch = client
        .watch(WatchQuery::prefix("").after(revision.clone()))
        .with_large_maps(true);
    loop {
        let events = watch.next_batch().await?.events;
        if !events.is_empty() {
            return Ok(events.len());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn erased_tenant_is_in_no_api_and_no_file_of_three_nodes() {
    Box::pin(erase_and_search(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "keeps two cores busy for minutes; run it with make erasure-check"]
async fn erased_tenant_is_in_no_api_and_no_file_of_nine_nodes() {
    Box::pin(erase_and_search(3)).await;
}

/// Writes both tenants into every keyspace, and returns the revision of each keyspace from before that.
async fn write_tenants(cluster: &Cluster, client: &Client) -> Vec<Revision> {
    let mut revisions = Vec::new();
    for keyspace in KEYSPACES {
        let client = create(client, keyspace).await;
        revisions.push(current_revision(&client).await);
        ERASED.write_all_types(&client).await;
        ERASED.write_large_collections(&client).await;
        KEPT.write_all_types(&client).await;
    }
    Box::pin(write_conflicts(cluster, client)).await;
    split(client, "siblings").await;
    revisions
}

async fn expect_only_kept_tenant(cluster: &Cluster, client: &Client, revisions: &[Revision]) {
    assert_eq!(files_with(cluster, ERASED.0), [""; 0]);
    assert!(!contains(&read_usage_reports(client).await, ERASED.0));
    for ((keyspace, ..), revision) in KEYSPACES.iter().zip(revisions) {
        let error = replay(&client.keyspace(keyspace), revision)
            .await
            .unwrap_err();
        assert_eq!(error.reason(), reason::COMPACTED);
        for zone in ["a", "b", "c"] {
            let found = Box::pin(read_everything(&connect(cluster, zone).await, keyspace)).await;
            assert!(
                !contains(&found, ERASED.0) && contains(&found, KEPT.0),
                "{keyspace} in {zone}"
            );
        }
        let kept = client.open(keyspace);
        assert_eq!(kept.field_count(KEPT.key("small/map")).await.unwrap(), 3);
        assert!(
            kept.get(KEPT.key("value/3"))
                .await
                .unwrap()
                .value()
                .unwrap()
                .len()
                > 600_000
        );
    }
}

/// Erases a tenant from three zones, while a node of the second one is down and after it has returned.
async fn erase_and_search(nodes_per_zone: usize) {
    let cluster = Cluster::prepare(&[nodes_per_zone; 3], &["--allow-fault-injection"]);
    cluster.set_config("slow_request_ms = 0");
    let mut cluster = cluster.start_all();
    let client = connect(&cluster, "a").await;
    let revisions = Box::pin(write_tenants(&cluster, &client)).await;

    // The erasure of an absent tenant moves the others from the journal into tables.
    assert_eq!(erase_everywhere(&client, "Absent/").await, [0; 4]);
    let down = nodes_per_zone + nodes_per_zone / 2;
    cluster.kill(down);
    for (keyspace, ..) in KEYSPACES {
        client
            .open(keyspace)
            .put(ERASED.key("late"), ERASED.0)
            .await
            .unwrap();
    }
    assert!(contains(&read_usage_reports(&client).await, ERASED.0));
    let before = files_with(&cluster, ERASED.0).join(" ");
    for kind in ["journal", "(lz4)", "MANIFEST", "values"] {
        assert!(before.contains(kind), "{kind} is not among {before}");
    }

    let error = erase(&client, "newest", &ERASED.prefix())
        .await
        .unwrap_err();
    assert_eq!(
        (error.reason(), error.effect()),
        (reason::ERASURE_INCOMPLETE, Effect::Unknown)
    );
    assert_eq!(error.metadata()["nodes"], format!("n{}", down + 1));
    cluster.spawn(down);
    cluster.wait_ready(down);
    let erased = erase_everywhere(&client, &ERASED.prefix()).await;
    assert!(
        erased[0] > 20 && erased[2] > 20 && erased[3] > 20,
        "{erased:?}"
    );

    Box::pin(expect_only_kept_tenant(&cluster, &client, &revisions)).await;
    cluster.expect_no_panic();
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_waits_for_views_informs_watchers_and_keeps_op_ids() {
    let cluster = Cluster::start(&[1], &[]);
    let client = connect(&cluster, "a").await;
    let stamp_ms = client.time_ms().await.unwrap();
    let counters = [ERASED, KEPT].map(|tenant| (tenant.key("counter"), OpId::fresh(stamp_ms)));
    let add = async |(key, op_id): &(String, OpId)| {
        let options = WriteOptions {
            op_id: Some(*op_id),
            ..WriteOptions::default()
        };
        client.add(key, 5, &options).await.map(|added| added.sum)
    };
    for counter in &counters {
        add(counter).await.unwrap();
    }
    let mut watch = client.watch(WatchQuery::prefix(ERASED.prefix()));
    watch.next_batch().await.unwrap();

    let mut view = Some(client.view().await.unwrap());
    let close_view = async |progress: &pb::EraseResponse| {
        if let Some(view) = view.take_if(|_| progress.open_views == ["n1"]) {
            assert!(view.get(&counters[0].0).await.unwrap().found);
            view.close().await.unwrap();
        }
    };
    let last = Box::pin(erase_until(
        &client,
        ("default", &ERASED.prefix()),
        close_view,
    ))
    .await
    .unwrap();
    assert!(view.is_none() && last.keys == 1);
    assert_eq!(files_with(&cluster, ERASED.0), [""; 0]);

    let event = watch.events().next().await.unwrap().unwrap();
    assert_eq!(
        (event.key, event.value),
        (counters[0].0.clone().into(), None)
    );
    assert_eq!(
        add(&counters[0]).await.unwrap_err().reason(),
        reason::RESULT_LOST
    );
    assert_eq!(add(&counters[1]).await.unwrap(), 5);
    assert!(!client.open_here().get(&counters[0].0).await.unwrap().found);

    let log = cluster.log(0);
    let lines: Vec<_> = log.lines().filter(|line| line.contains(ERASED.0)).collect();
    assert!(
        lines.len() == 2 && lines.iter().all(|line| line.contains("audit")),
        "{log}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_without_a_prefix_or_with_a_running_writer_fails() {
    let cluster = Cluster::start(&[1], &[]);
    let client = connect(&cluster, "a").await;
    client.open_here().put("key", "value").await.unwrap();
    for (keyspace, prefix, expected) in [
        ("default", "", reason::INVALID_ARGUMENT),
        ("absent", "k", reason::KEYSPACE_NOT_FOUND),
    ] {
        let error = erase(&client, keyspace, prefix).await.unwrap_err();
        assert_eq!((error.reason(), error.effect()), (expected, Effect::None));
    }
    assert!(client.open_here().get("key").await.unwrap().found);

    let write = async {
        for number in 0_u64.. {
            client
                .open_here()
                .put(format!("busy/{number}"), "value")
                .await
                .unwrap();
        }
    };
    let error = tokio::select! {
        () = write => unreachable!(),
        ended = erase(&client, "default", "busy/") => ended.unwrap_err(),
    };
    assert!(error.to_string().contains("keep writing"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_keyspace_leaves_the_files_even_of_a_node_that_was_down() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    let client = connect(&cluster, "a").await;
    for keyspace in KEYSPACES {
        ERASED
            .write_all_types(&create(&client, keyspace).await)
            .await;
    }
    client
        .open("default")
        .put(KEPT.key("key"), KEPT.0)
        .await
        .unwrap();
    assert!(
        files_with(&cluster, ERASED.0)
            .iter()
            .any(|file| file.starts_with("n3"))
    );

    cluster.kill(2);
    for (keyspace, ..) in KEYSPACES {
        eventually(async || client.admin().delete_keyspace(keyspace).await)
            .await
            .unwrap();
    }
    cluster.spawn(2);
    cluster.wait_ready(2);

    let is_purged = eventually(async || {
        let files = files_with(&cluster, ERASED.0);
        files.is_empty().then_some(()).ok_or(files)
    });
    is_purged.await.unwrap();
    cluster
        .expect(&[0, 1, 2], &KEPT.key("key"), &[KEPT.0])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn changes_older_than_the_history_are_not_served_even_while_a_zone_needs_them() {
    let mut cluster = Cluster::start(&[1, 1, 1], &[]);
    let client = connect(&cluster, "a").await;
    let request = pb::HistoryRequest {
        keyspace: "default".into(),
        history_ms: u64::try_from(Duration::from_secs(2).as_millis()).unwrap(),
    };
    let node = client.admin().nodes().swap_remove(0);
    node.keyspace_history(request).await.unwrap();

    cluster.kill(2);
    let revision = current_revision(&client).await;
    client.open_here().put("key", "value").await.unwrap();
    let error = eventually(async || replay(&client, &revision).await.map_or_else(Ok, Err)).await;
    assert_eq!(error.unwrap().reason(), reason::COMPACTED);

    cluster.spawn(2);
    cluster.wait_ready(2);
    cluster.expect_local(2, "key", &["value"]).await;
}
