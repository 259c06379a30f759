//! The state of the Redis front end that peers and status reports also use.

pub(crate) mod glob;
pub(crate) mod pubsub;
pub(crate) mod rejections;
pub(crate) mod script_files;

use std::path::Path;
use std::sync::Arc;

use pubsub::PubSub;
use rejections::RedisRejections;
use script_files::ScriptFiles;

/// The Redis state of one node. A node without a Redis port has it too, because it serves its peers.
#[derive(Debug)]
pub(crate) struct RedisState {
    /// The subscriptions, and the messages that peers have published.
    pub(crate) pubsub: PubSub,
    /// The stored Lua scripts.
    pub(crate) script_files: Arc<ScriptFiles>,
    /// The commands that were rejected although Redis would run them.
    pub(crate) rejections: RedisRejections,
}

impl RedisState {
    /// Creates the state of a node that keeps its scripts in `data_dir`.
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self {
            pubsub: PubSub::default(),
            script_files: Arc::new(ScriptFiles::new(data_dir)),
            rejections: RedisRejections::default(),
        }
    }
}
