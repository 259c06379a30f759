//! A malformed private key in any file that a node reads. The log must describe the problem without
//! revealing the file's contents.

use crate::broken::{expect_unsaid, kinds};
use crate::certs::Certs;
use crate::cluster::{Cluster, eventually, run_to_end};

/// The files in the cluster's directory that the test replaces with a malformed key, one at a time.
const FILES: [&str; 5] = [
    "certs/n1.key",
    "certs/n1.crt",
    "certs/ca.crt",
    "node.toml",
    "cluster.toml",
];

#[test]
fn a_node_that_finds_a_key_broken_does_not_start_and_repeats_nothing_of_it() {
    let cluster = Cluster::prepare(&[1], &[]);
    Certs::beside(cluster.folder.path()).nodes(1);
    cluster.speak("required");
    let path = |file: &str| cluster.folder.path().join(file);
    let key = std::fs::read_to_string(path("certs/n1.key")).unwrap();
    for broken in kinds(&key) {
        for file in FILES {
            if file == "node.toml" && broken.told == "empty" {
                continue;
            }
            let good = std::fs::read(path(file)).unwrap();
            std::fs::write(path(file), &broken.bytes).unwrap();
            let (code, said) = run_to_end(cluster.command(0));
            std::fs::write(path(file), good).unwrap();
            assert_eq!(code, Some(1), "{} in {file}: {said}", broken.name);
            expect_unsaid(&said, &broken.bytes);
        }
    }
}

#[tokio::test]
async fn a_running_node_keeps_its_certificate_and_repeats_nothing_of_a_renewed_key_that_is_broken()
{
    let cluster = Cluster::prepare(&[1], &[]);
    Certs::beside(cluster.folder.path()).nodes(1);
    cluster.speak("required");
    let cluster = cluster.started();
    let path = cluster.folder.path().join("certs/n1.key");
    let key = std::fs::read_to_string(&path).unwrap();
    let kinds = kinds(&key).into_iter();
    for broken in kinds.filter(|broken| ["one line", "written breaks"].contains(&broken.name)) {
        std::fs::write(&path, &broken.bytes).unwrap();
        let mut log = String::new();
        let told = eventually(async || {
            log.push_str(&cluster.log(0));
            log.contains("keeping the current certificate")
                .then_some(())
                .ok_or(())
        });
        told.await.unwrap();
        assert!(log.contains(broken.told), "{log}");
        expect_unsaid(&log, &broken.bytes);
    }
}
