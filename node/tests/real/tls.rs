//! Enabling TLS in a running cluster and renewing its certificates while clients write.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use meridian_client::{Client, ClientBuilder, WriteOptions};
use meridian_proto::admin::v1::StatusRequest;
use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_tls::Role;
use tokio::task::JoinHandle;

use crate::certs::{Certs, call};
use crate::cluster::{Cluster, eventually};

/// A background task that writes keys sequentially until it is stopped.
struct Load {
    stop: Arc<AtomicBool>,
    done: Arc<AtomicU64>,
    task: JoinHandle<Result<(), meridian_client::Error>>,
}

impl Load {
    async fn start(name: &'static str, client: ClientBuilder) -> Self {
        let client = client
            .timeout(Duration::from_secs(20))
            .connect()
            .await
            .unwrap();
        let (stop, done) = (Arc::<AtomicBool>::default(), Arc::<AtomicU64>::default());
        let (stopped, count) = (Arc::clone(&stop), Arc::clone(&done));
        let task = tokio::spawn(async move {
            while !stopped.load(Ordering::Relaxed) {
                let key = format!("{name}/{}", count.load(Ordering::Relaxed));
                client.put(key, "x", &WriteOptions::default()).await?;
                count.fetch_add(1, Ordering::Relaxed);
            }
            Ok(())
        });
        Self { stop, done, task }
    }

    /// Stops the task, asserts that no write failed, and returns the number of writes.
    async fn end(self) -> u64 {
        self.stop.store(true, Ordering::Relaxed);
        self.task.await.unwrap().unwrap();
        self.done.load(Ordering::Relaxed)
    }

    /// Waits for 50 more writes, so that the preceding change has been exercised. Returns early if
    /// the task has exited.
    async fn go_on(&self) {
        let wanted = self.done.load(Ordering::Relaxed) + 50;
        let more = eventually(async || {
            let done = self.done.load(Ordering::Relaxed);
            if done >= wanted || self.task.is_finished() {
                Ok(())
            } else {
                Err(done)
            }
        });
        more.await.unwrap();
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
async fn a_running_cluster_moves_to_tls_and_renews_its_certificates_without_a_failed_write() {
    let mut cluster = Cluster::start(&[3], &[]);
    let certs = Certs::beside(cluster.folder.path());
    certs.nodes(3);
    let alice = certs.make(Role::User, "alice", Duration::ZERO);
    let endpoints: Vec<String> = cluster
        .nodes
        .iter()
        .map(|node| format!("{}:7400", node.ip))
        .collect();
    let plain = || Client::builder().endpoints(endpoints.clone());
    let load = Load::start("plain", plain()).await;

    cluster.speak("both");
    restart_each(&mut cluster);
    load.go_on().await;
    let certified = || plain().cert(alice.cert.clone().unwrap());
    let tls = Load::start("tls", certified()).await;
    tls.go_on().await;
    assert!(load.end().await > 0);

    cluster.speak("required");
    restart_each(&mut cluster);
    tls.go_on().await;
    let refused = plain().connect().await.err().unwrap();
    assert_eq!(refused.reason(), "TLS_REQUIRED");

    for id in 1..=3 {
        certs.make(Role::Node, &format!("n{id}"), Duration::from_mins(30));
    }
    let soon = ends_ms(&cluster, 0, &certs).await + 60_000;
    for index in 0..3 {
        let renewed = eventually(async || {
            let ends = ends_ms(&cluster, index, &certs).await;
            if ends > soon { Ok(()) } else { Err(ends) }
        });
        renewed.await.unwrap();
    }
    tls.go_on().await;
    assert!(tls.end().await > 0);
    cluster.expect_no_panic();
}

/// Waits until every node has reloaded its certificate files.
async fn taken_by_all(cluster: &Cluster) {
    for index in 0..cluster.nodes.len() {
        let mut log = String::new();
        let taken = eventually(async || {
            log.push_str(&cluster.log(index));
            if log.contains("loaded a renewed TLS certificate") {
                Ok(())
            } else {
                Err(log.clone())
            }
        });
        taken.await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_running_cluster_changes_its_ca_without_a_failed_write() {
    let cluster = Cluster::prepare(&[3], &[]);
    let folder = cluster.folder.path().to_owned();
    let old = Certs::beside(&folder);
    old.nodes(3);
    let alice = old.make(Role::User, "alice", Duration::ZERO).cert.unwrap();
    cluster.speak("required");
    let mut cluster = cluster.started();
    let endpoints = cluster.nodes.iter().map(|node| format!("{}:7400", node.ip));
    let client = Client::builder().endpoints(endpoints).cert(&alice);
    let load = Load::start("ca", client).await;

    let new = Certs::new(&folder.join("new"));
    let read = |name: &str| std::fs::read_to_string(folder.join(name)).unwrap();
    let both = read("new/ca.crt") + &read("certs/ca.crt");
    std::fs::write(folder.join("certs/ca.crt"), both).unwrap();
    taken_by_all(&cluster).await;
    new.nodes(3);
    new.make(Role::User, "alice", Duration::ZERO);
    for name in ["n1", "n2", "n3", "alice"] {
        for end in ["key", "crt"] {
            let file = format!("{name}.{end}");
            std::fs::copy(
                folder.join("new").join(&file),
                folder.join("certs").join(&file),
            )
            .unwrap();
        }
    }
    taken_by_all(&cluster).await;
    std::fs::copy(folder.join("new/ca.crt"), folder.join("certs/ca.crt")).unwrap();
    taken_by_all(&cluster).await;
    restart_each(&mut cluster);
    load.go_on().await;
    assert!(load.end().await > 0);
    cluster.expect_no_panic();
}

#[tokio::test]
async fn a_certificate_that_no_other_node_would_take_is_not_used_and_status_says_why() {
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = Certs::beside(cluster.folder.path());
    certs.nodes(1);
    cluster.speak("required");
    let cluster = cluster.started();
    let operator = certs.make(Role::Operator, "root", Duration::ZERO);
    let mut admin = AdminClient::new(call(&format!("{}:7400", cluster.nodes[0].ip), operator));
    let mut status = async || admin.status(StatusRequest {}).await.unwrap().into_inner();
    let before = status().await;
    assert_eq!(before.certificate_trouble, "");

    // The node must reject a certificate from a foreign CA. Installing that CA as well makes the
    // files consistent, but the other nodes still would not trust it.
    let kept = cluster.folder.path().join("certs");
    let stranger = cluster.folder.path().join("stranger");
    Certs::new(&stranger).make(Role::Node, "n1", Duration::from_mins(30));
    let put = |from: &std::path::Path, name: &str| {
        std::fs::copy(from.join(name), kept.join(name)).unwrap();
    };
    let good = cluster.folder.path().join("good");
    std::fs::create_dir(&good).unwrap();
    for name in ["n1.key", "n1.crt", "ca.crt"] {
        std::fs::copy(kept.join(name), good.join(name)).unwrap();
    }
    for (names, told) in [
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
            put(&stranger, name);
        }
        let seen = eventually(async || {
            let status = status().await;
            assert_eq!(status.certificate_ends_ms, before.certificate_ends_ms);
            let trouble = status.certificate_trouble;
            if trouble.contains(told) {
                Ok(())
            } else {
                Err(trouble)
            }
        });
        seen.await.unwrap();
    }
    for name in ["n1.key", "n1.crt", "ca.crt"] {
        put(&good, name);
    }
    let mended = eventually(async || match status().await.certificate_trouble.as_str() {
        "" => Ok(()),
        trouble => Err(trouble.to_owned()),
    });
    mended.await.unwrap();
}

async fn ends_ms(cluster: &Cluster, index: usize, certs: &Certs) -> u64 {
    let operator = certs.make(Role::Operator, "root", Duration::ZERO);
    let channel = call(&format!("{}:7400", cluster.nodes[index].ip), operator);
    let status = AdminClient::new(channel).status(StatusRequest {}).await;
    status.unwrap().into_inner().certificate_ends_ms
}

#[tokio::test]
async fn a_connection_ends_with_the_certificate_that_made_it() {
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = Certs::beside(cluster.folder.path());
    certs.nodes(1);
    cluster.speak("required");
    let cluster = cluster.started();
    let alice = meridian_tls::Identity::new("test", Role::User, "alice").unwrap();
    let short = certs.signed(&alice, SystemTime::now() + Duration::from_secs(6));
    let mut admin = AdminClient::new(call(&format!("{}:7400", cluster.nodes[0].ip), short));
    admin.status(StatusRequest {}).await.unwrap();
    let ended = eventually(
        async || match admin.clone().status(StatusRequest {}).await {
            Ok(_) => Err("it is served"),
            Err(_) => Ok(()),
        },
    );
    ended.await.unwrap();
}

#[tokio::test]
async fn connections_end_in_order_before_their_certificate_and_no_request_is_lost() {
    let cluster = Cluster::prepare(&[1], &[]);
    let certs = Certs::beside(cluster.folder.path());
    certs.nodes(1);
    cluster.speak("required");
    let cluster = cluster.started();
    let alice = meridian_tls::Identity::new("test", Role::User, "alice").unwrap();
    // This lifetime is shorter than the usual margin for closing a connection before its
    // certificate expires, so each connection stays open for half of it.
    let lasts = Duration::from_secs(4);
    let renew = || certs.signed(&alice, SystemTime::now() + lasts);
    let channel = call(&format!("{}:7400", cluster.nodes[0].ip), renew());
    let mut admin = AdminClient::new(channel);
    let began = Instant::now();
    while began.elapsed() < lasts + lasts / 2 {
        renew();
        let served = admin.status(StatusRequest {}).await;
        // If the connection has already closed, the channel cancels the request before sending any
        // of it.
        let is_unsent = |status: &tonic::Status| status.code() == tonic::Code::Cancelled;
        assert!(served.as_ref().err().is_none_or(is_unsent), "{served:?}");
    }
}
