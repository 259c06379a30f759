//! Tests that put a malformed private key into each file that a node reads. The log must describe
//! the problem without revealing the file's contents.

use crate::broken::{assert_not_leaked, broken_keys};
use crate::certs::TestCa;
use crate::cluster::{Cluster, eventually, run_to_exit};

/// The files in the cluster's directory that the test replaces with a malformed key, one at a time.
const FILES: [&str; 5] = [
    "certs/n1.key",
    "certs/n1.crt",
    "certs/ca.crt",
    "node.toml",
    "cluster.toml",
];

#[test]
fn node_with_a_malformed_key_fails_to_start_without_logging_the_key() {
    let cluster = Cluster::prepare(&[1], &[]);
    TestCa::for_cluster(cluster.dir.path()).issue_for_nodes(1);
    cluster.set_tls("required");
    let path = |file: &str| cluster.dir.path().join(file);
    let key = std::fs::read_to_string(path("certs/n1.key")).unwrap();
    for broken in broken_keys(&key) {
        for file in FILES {
            if file == "node.toml" && broken.expected_error == "empty" {
                continue;
            }
            let original = std::fs::read(path(file)).unwrap();
            std::fs::write(path(file), &broken.bytes).unwrap();
            let (code, stderr) = run_to_exit(cluster.command(0));
            std::fs::write(path(file), original).unwrap();
            assert_eq!(code, Some(1), "{} in {file}: {stderr}", broken.name);
            assert_not_leaked(&stderr, &broken.bytes);
        }
    }
}

#[tokio::test]
async fn running_node_keeps_its_certificate_and_does_not_log_a_malformed_renewed_key() {
    let cluster = Cluster::prepare(&[1], &[]);
    TestCa::for_cluster(cluster.dir.path()).issue_for_nodes(1);
    cluster.set_tls("required");
    let cluster = cluster.start_all();
    let path = cluster.dir.path().join("certs/n1.key");
    let key = std::fs::read_to_string(&path).unwrap();
    let kinds = broken_keys(&key).into_iter();
    for broken in kinds.filter(|broken| ["one line", "written breaks"].contains(&broken.name)) {
        std::fs::write(&path, &broken.bytes).unwrap();
        let mut log = String::new();
        let logged = eventually(async || {
            log.push_str(&cluster.log(0));
            log.contains("keeping the current certificate")
                .then_some(())
                .ok_or(())
        });
        logged.await.unwrap();
        assert!(log.contains(broken.expected_error), "{log}");
        assert_not_leaked(&log, &broken.bytes);
    }
}
