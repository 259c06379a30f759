//! Tests of `kv lock` and `kv lease` against a mock node.

use std::process::Output;

use meridian_client::proto::kv::v1 as wire;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::MockNode;

struct Fixture {
    node: MockNode,
    dir: TempDir,
}

impl Fixture {
    async fn new() -> Self {
        Self {
            node: MockNode::start().await,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    async fn expect(&self, code: i32, arguments: &[&str]) -> Output {
        let output = self.node.kv(self.dir.path(), arguments).await;
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {stderr}");
        output
    }

    fn current_lease(&self) -> Option<wire::LeaseRef> {
        self.node.state.lock().unwrap().lease.clone()
    }

    fn set_lease(&self, token: u64) {
        let lease = wire::LeaseRef {
            name: "n".into(),
            token,
        };
        self.node.state.lock().unwrap().lease = Some(lease);
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[tokio::test]
async fn command_gets_the_lock_name_and_token_and_the_lease_is_released_afterwards() {
    let fixture = Fixture::new().await;
    let script = "echo $KV_LOCK_NAME $KV_LOCK_TOKEN";
    let output = fixture
        .expect(0, &["lock", "n", "--", "sh", "-c", script])
        .await;
    assert_eq!(text(&output.stdout), "n 1\n");
    assert_eq!(fixture.current_lease(), None);
}

#[tokio::test]
async fn exit_code_of_the_command_is_propagated_and_the_lease_is_released() {
    let fixture = Fixture::new().await;
    fixture
        .expect(3, &["lock", "n", "--", "sh", "-c", "exit 3"])
        .await;
    fixture
        .expect(143, &["lock", "n", "--", "sh", "-c", "kill -TERM $$"])
        .await;
    assert_eq!(fixture.current_lease(), None);
}

#[tokio::test]
async fn missing_command_exits_with_127_and_releases_the_lease() {
    let fixture = Fixture::new().await;
    fixture
        .expect(127, &["lock", "n", "--", "./no-such-command"])
        .await;
    assert_eq!(fixture.current_lease(), None);
}

#[tokio::test]
async fn lock_held_by_another_client_exits_with_4_without_running_the_command() {
    let fixture = Fixture::new().await;
    fixture.set_lease(9);
    let output = fixture
        .expect(4, &["lock", "n", "--wait", "0s", "--", "echo", "ran"])
        .await;
    assert_eq!(text(&output.stdout), "");
    assert!(text(&output.stderr).contains("LEASE_HELD"));
}

#[tokio::test]
async fn losing_the_lease_kills_the_command_and_exits_with_6() {
    let fixture = Fixture::new().await;
    let steal_lease = async {
        loop {
            if fixture.current_lease().is_some() {
                fixture.set_lease(99);
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    let lock = ["lock", "n", "--ttl", "300ms", "--", "sleep", "600"];
    let (output, ()) = tokio::join!(fixture.expect(6, &lock), steal_lease);
    assert!(text(&output.stderr).contains("lost"));
    assert_eq!(fixture.current_lease().unwrap().token, 99);
}

#[tokio::test]
async fn lease_outlives_every_process_of_the_command() {
    let fixture = Fixture::new().await;
    let script = "(sleep 0.3; echo late >> out) & echo soon >> out";
    fixture
        .expect(0, &["lock", "n", "--", "sh", "-c", script])
        .await;
    let written = std::fs::read_to_string(fixture.dir.path().join("out")).unwrap();
    assert_eq!(written, "soon\nlate\n");
}

#[tokio::test]
async fn losing_the_lease_also_kills_child_processes() {
    let fixture = Fixture::new().await;
    let steal_lease = async {
        let pid_file = fixture.dir.path().join("pid");
        loop {
            if std::fs::read_to_string(&pid_file).is_ok_and(|pid| pid.ends_with('\n')) {
                fixture.set_lease(99);
                return;
            }
            tokio::task::yield_now().await;
        }
    };
    let script = "sleep 600 & echo $! > pid; wait";
    let lock = ["lock", "n", "--ttl", "300ms", "--", "sh", "-c", script];
    let (_, ()) = tokio::join!(fixture.expect(6, &lock), steal_lease);
    let pid = std::fs::read_to_string(fixture.dir.path().join("pid")).unwrap();
    let process = std::path::Path::new("/proc").join(pid.trim());
    assert!(!process.exists(), "it runs on beside the next holder");
}

#[tokio::test]
async fn failure_to_acquire_the_lock_exits_with_the_configured_code() {
    let fixture = Fixture::new().await;
    fixture.set_lease(9);
    let lock = ["lock", "n", "--wait", "0s", "-E", "75", "--", "true"];
    let output = fixture.expect(75, &lock).await;
    assert!(text(&output.stderr).contains("LEASE_HELD"));
}

#[tokio::test]
async fn lease_can_be_acquired_shown_renewed_and_ended() {
    let fixture = Fixture::new().await;
    fixture.expect(3, &["lease", "show", "n"]).await;
    let acquired = fixture
        .expect(0, &["lease", "acquire", "n", "--ttl", "10s", "--json"])
        .await;
    let acquired: Value = serde_json::from_slice(&acquired.stdout).unwrap();
    assert_eq!(
        (&acquired["name"], &acquired["token"], &acquired["ttl_ms"]),
        (&"n".into(), &1.into(), &10_000.into())
    );
    fixture.expect(0, &["lease", "renew", "n:1"]).await;
    fixture.expect(0, &["lease", "show", "n"]).await;
    fixture.expect(4, &["lease", "renew", "n:2"]).await;
    fixture.expect(4, &["lease", "end", "n:2"]).await;
    fixture.expect(0, &["lease", "end", "n:1"]).await;
    assert_eq!(fixture.current_lease(), None);
}
