//! Tests of `kv` as it is used from shell scripts and terminals, against a mock node.

mod answers;
mod lines;
mod streams;
mod terminal;

use std::process::Output;

use tempfile::TempDir;
use tokio::process::Command;

use crate::support::Node;

struct Bench {
    node: Node,
    folder: TempDir,
}

/// The exit code and the output of a finished command.
#[derive(Debug, PartialEq, Eq)]
struct Said {
    code: Option<i32>,
    output: String,
    messages: String,
}

impl From<Output> for Said {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code(),
            output: String::from_utf8(output.stdout).unwrap(),
            messages: String::from_utf8(output.stderr).unwrap(),
        }
    }
}

impl Bench {
    /// Creates a fixture whose node stores the given keys and values.
    async fn with(keys: &[(&str, &str)]) -> Self {
        let bench = Self {
            node: Node::start().await,
            folder: tempfile::tempdir().unwrap(),
        };
        for (key, value) in keys {
            assert_eq!(bench.kv(&["put", key, value]).await.code, Some(0));
        }
        bench
    }

    async fn kv(&self, arguments: &[&str]) -> Said {
        self.node.kv(self.folder.path(), arguments).await.into()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        self.node.command(self.folder.path(), arguments)
    }

    fn keys(&self) -> Vec<String> {
        let kept = self.node.kept.lock().unwrap();
        let keys = kept.keys.keys().cloned();
        keys.map(|key| String::from_utf8(key).unwrap()).collect()
    }
}
