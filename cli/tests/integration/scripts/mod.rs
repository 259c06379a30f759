//! Tests of `kv` as it is used from shell scripts and terminals, against a mock node.

mod captured_output;
mod safeguards;
mod streaming_commands;
mod terminal;

use std::process::Output;

use tempfile::TempDir;
use tokio::process::Command;

use crate::support::MockNode;

struct Fixture {
    node: MockNode,
    dir: TempDir,
}

/// The exit code and the output of a finished command.
#[derive(Debug, PartialEq, Eq)]
struct CommandOutput {
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl From<Output> for CommandOutput {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout).unwrap(),
            stderr: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

impl Fixture {
    /// Creates a fixture whose node stores the given keys and values.
    async fn with_keys(keys: &[(&str, &str)]) -> Self {
        let fixture = Self {
            node: MockNode::start().await,
            dir: tempfile::tempdir().unwrap(),
        };
        for (key, value) in keys {
            assert_eq!(fixture.kv(&["put", key, value]).await.code, Some(0));
        }
        fixture
    }

    async fn kv(&self, arguments: &[&str]) -> CommandOutput {
        self.node.kv(self.dir.path(), arguments).await.into()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.node.command(self.dir.path(), arguments)
    }

    fn keys(&self) -> Vec<String> {
        let state = self.node.state.lock().unwrap();
        let keys = state.keys.keys().cloned();
        keys.map(|key| String::from_utf8(key).unwrap()).collect()
    }
}
