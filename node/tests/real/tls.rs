//! Tests of enabling TLS in a running cluster and renewing its certificates while clients write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use meridian_client::{Client, ClientBuilder, WriteOptions};
use meridian_proto::admin::v1::StatusRequest;
use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_tls::Role;
use tokio::task::JoinHandle;

use crate::certs::{TestCa, connect};
use crate::cluster::{Cluster, eventually};

/// A background task that writes keys sequentially until it is stopped.
struct BackgroundWriter {
    stop: Arc<AtomicBool>,
    writes: Arc<AtomicU64>,
    task: JoinHandle<Result<(), meridian_client::Error>>,
}

impl BackgroundWriter {
    async fn start(name: &'static str, client: ClientBuilder) -> Self {
        let client = client
            .timeout(Duration::from_secs(20))
            .connect()
            .await
            .unwrap();
        let (stop, writes) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&writes));
        let task = tokio::spawn(async move {
            while !stopped.load(Ordering::Relaxed) {
                let key = format!("{name}/{}", count.load(Ordering::Relaxed));
                client.put(key, "x", &WriteOptions::default()).await?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        Self { stop, writes, task }
    }

    /// Stops writing, asserts that no write failed, and returns the number of writes.
    async fn finish(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap().unwrap();
        self.writes.load(Ordering::Relaxed)
    }

    /// Waits for 50 more writes, to show that writes still succeed after a change to the TLS setup.
    /// Returns early if the writing task has exited.
    async fn await_progress(&self) {
        let target = self.writes.load(Ordering::Relaxed) + 50;
        let progress = eventually(async || {
            let writes = self.writes.load(Ordering::Relaxed);
            if writes >= target || self.task.is_finished() {
                Ok(())
            } else {
                Err(writes)
            }
        });
        progress.await.unwrap();
    }
}

fn restart_each(cluster: &mut Cluster) {
    for index in 0..cluster.nodes.len() {
        assert!(cluster.terminate(index).success());
        cluster.spawn(index);
        cluster.wait_ready(index);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_cluster_enables_tls_and_renews_certificates_without_a_failed_write() {
    let mut cluster = Cluster::start(&[3], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(3);
    let alice = certs.issue(Role::User, "alice", Duration::ZERO);
    let endpoints: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| format!("{}:7400", node.ip))
        .collect();
    let plain = || Client::builder().endpoints(endpoints.clone());
    let load = BackgroundWriter::start("plain", plain()).await;

    cluster.set_tls("both");
    restart_each(&mut cluster);
    load.await_progress().await;
    let with_cert = || plain().cert(alice.cert.clone().unwrap());
    let tls = BackgroundWriter::start("tls", with_cert()).await;
    tls.await_progress().await;
    assert!(load.finish().await > 0);

    cluster.set_tls("required");
    restart_each(&mut cluster);
    tls.await_progress().await;
    let error = plain().connect().await.err().unwrap();
    assert_eq!(error.reason(), "TLS_REQUIRED");

    for id in 1..=3 {
        certs.issue(Role::Node, &format!("n{id}"), Duration::from_mins(30));
    }
    let threshold_ms = cert_expiry_ms(&cluster, 0, &certs).await + 60_000;
    for index in 0..3 {
        let renewed = eventually(async || {
            let expiry_ms = cert_expiry_ms(&cluster, index, &certs).await;
            if expiry_ms > threshold_ms {
                Ok(())
            } else {
                Err(expiry_ms)
            }
        });
        renewed.await.unwrap();
    }
    tls.await_progress().await;
    assert!(tls.finish().await > 0);
    cluster.expect_no_panic();
}

/// Waits until every node has reloaded its certificate files.
async fn await_reload(cluster: &Cluster) {
    for index in 0..cluster.nodes.len() {
        let mut log = String::new();
        let reloaded = eventually(async || {
            log.push_str(&cluster.log(index));
            if log.contains("loaded a renewed TLS certificate") {
                Ok(())
            } else {
                Err(log.clone())
            }
        });
        reloaded.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_cluster_rotates_its_ca_without_a_failed_write() {
    let cluster = Cluster::prepare(&[3], &[]);
    let dir = cluster.dir.path().to_owned();
    let old = TestCa::for_cluster(&dir);
    old.issue_for_nodes(3);
    let alice = old.issue(Role::User, "alice", Duration::ZERO).cert.unwrap();
    cluster.set_tls("required");
    let mut cluster = cluster.start_all();
    let endpoints = cluster.nodes.iter().map(|node| format!("{}:7400", node.ip));
    let client = Client::builder().endpoints(endpoints).cert(&alice);
    let load = BackgroundWriter::start("ca", client).await;

    let new = TestCa::new(&dir.join("new"));
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    let both = read("new/ca.crt") + &read("certs/ca.crt");
    std::fs::write(dir.join("certs/ca.crt"), both).unwrap();
    await_reload(&cluster).await;
    new.issue_for_nodes(3);
    new.issue(Role::User, "alice", Duration::ZERO);
    for name in ["n1", "n2", "n3", "alice"] {
        for extension in ["key", "crt"] {
            let file = format!("{name}.{extension}");
            std::fs::copy(dir.join("new").join(&file), dir.join("certs").join(&file)).unwrap();
        }
    }
    await_reload(&cluster).await;
    std::fs::copy(dir.join("new/ca.crt"), dir.join("certs/ca.crt")).unwrap();
    await_reload(&cluster).await;
    restart_each(&mut cluster);
    load.await_progress().await;
    assert!(load.finish().await > 0);
    cluster.expect_no_panic();
}

#[tokio::test]
async fn certificate_that_peers_would_reject_is_not_loaded_and_status_reports_why() {
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(1);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    let operator = certs.issue(Role::Operator, "root", Duration::ZERO);
    let mut admin = AdminClient::new(connect(&format!("{}:7400", cluster.nodes[0].ip), operator));
    let mut status = async || admin.status(StatusRequest {}).await.unwrap().into_inner();
    let before = status().await;
    assert_eq!(before.certificate_trouble, "");

    // The node must reject a certificate from a foreign CA. Installing that CA as well makes the
    // files consistent, but the other nodes still would not trust it.
    let cert_dir = cluster.dir.path().join("certs");
    let foreign = cluster.dir.path().join("stranger");
    TestCa::new(&foreign).issue(Role::Node, "n1", Duration::from_mins(30));
    let install = |from: &std::path::Path, name: &str| {
        std::fs::copy(from.join(name), cert_dir.join(name)).unwrap();
    };
    let backup = cluster.dir.path().join("good");
    std::fs::create_dir(&backup).unwrap();
    for name in ["n1.key", "n1.crt", "ca.crt"] {
        std::fs::copy(cert_dir.join(name), backup.join(name)).unwrap();
    }
    for (names, expected) in [
        (
            ["n1.key", "n1.crt"].as_slice(),
            "issued by a CA that is not in ca.crt",
        ),
        (
            ["ca.crt"].as_slice(),
            "a CA that the other nodes do not trust yet",
        ),
    ] {
        for name in names {
            install(&foreign, name);
        }
        let reported = eventually(async || {
            let status = status().await;
            assert_eq!(status.certificate_ends_ms, before.certificate_ends_ms);
            let problem = status.certificate_trouble;
            if problem.contains(expected) {
                Ok(())
            } else {
                Err(problem)
            }
        });
        reported.await.unwrap();
    }
    for name in ["n1.key", "n1.crt", "ca.crt"] {
        install(&backup, name);
    }
    let fixed = eventually(async || match status().await.certificate_trouble.as_str() {
        "" => Ok(()),
        problem => Err(problem.to_owned()),
    });
    fixed.await.unwrap();
}

async fn cert_expiry_ms(cluster: &Cluster, index: usize, certs: &TestCa) -> u64 {
    let operator = certs.issue(Role::Operator, "root", Duration::ZERO);
    let channel = connect(&format!("{}:7400", cluster.nodes[index].ip), operator);
    let status = AdminClient::new(channel).status(StatusRequest {}).await;
    status.unwrap().into_inner().certificate_ends_ms
}

#[tokio::test]
async fn connection_closes_when_its_certificate_expires() {
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(1);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    let alice = meridian_tls::Identity::new("test", Role::User, "alice").unwrap();
    let short_lived = certs.sign(&alice, SystemTime::now() + Duration::from_secs(6));
    let mut admin = AdminClient::new(connect(
        &format!("{}:7400", cluster.nodes[0].ip),
        short_lived,
    ));
    admin.status(StatusRequest {}).await.unwrap();
    let closed = eventually(
        async || match admin.clone().status(StatusRequest {}).await {
            Ok(_) => Err("it is served"),
            Err(_) => Ok(()),
        },
    );
    closed.await.unwrap();
}

#[tokio::test]
async fn connections_close_gracefully_before_certificate_expiry_and_lose_no_request() {
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(1);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    let alice = meridian_tls::Identity::new("test", Role::User, "alice").unwrap();
    // This lifetime is shorter than the usual margin for closing a connection before its
    // certificate expires, so each connection stays open for half of it.
    let lifetime = Duration::from_secs(4);
    let renew = || certs.sign(&alice, SystemTime::now() + lifetime);
    let channel = connect(&format!("{}:7400", cluster.nodes[0].ip), renew());
    let mut admin = AdminClient::new(channel);
    let started = Instant::now();
    while started.elapsed() < lifetime + lifetime / 2 {
        renew();
        let result = admin.status(StatusRequest {}).await;
        // If the connection has already closed, the channel cancels the request before sending any
        // of it.
        let is_unsent = |status: &tonic::Status| status.code() == tonic::Code::Cancelled;
        assert!(result.as_ref().err().is_none_or(is_unsent), "{result:?}");
    }
}

#[tokio::test]
async fn peers_report_an_expired_certificate_until_it_is_renewed() {
    let cluster = Cluster::prepare(&[1, 1], &[]);
    let certs = TestCa::for_cluster(cluster.dir.path());
    certs.issue_for_nodes(2);
    cluster.set_tls("required");
    let mut cluster = cluster.start_all();
    let operator = certs.issue(Role::Operator, "root", Duration::ZERO);
    let admin = AdminClient::new(connect(&format!("{}:7400", cluster.nodes[0].ip), operator));
    let expect_problem = async |expected: &str| {
        let reported = eventually(async || {
            let peer = admin
                .clone()
                .status(StatusRequest {})
                .await
                .unwrap()
                .into_inner()
                .peers
                .remove(0);
            (peer.certificate_problem == expected)
                .then_some(())
                .ok_or(peer)
        });
        reported.await.unwrap();
    };

    cluster.kill(1);
    certs.sign(
        &meridian_tls::Identity::new("test", Role::Node, "n2").unwrap(),
        SystemTime::now() + Duration::from_secs(10),
    );
    cluster.spawn(1);
    expect_problem("has expired or is not valid yet").await;

    certs.issue(Role::Node, "n2", Duration::ZERO);
    expect_problem("").await;
}
