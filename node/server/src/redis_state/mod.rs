//! The state of the Redis front end that peers and status reports also use.

pub mod glob;
pub mod pubsub;
pub mod rejections;
pub mod script_files;

use std::path::Path;
use std::sync::Arc;

use pubsub::PubSub;
use rejections::RedisRejections;
use script_files::ScriptFiles;

/// The Redis state of one node. A node without a Redis port has it too, because it serves its peers.
#[derive(Debug)]
pub struct RedisState {
    /// The subscriptions, and the messages that peers have published.
    pub pubsub: PubSub,
    /// The stored Lua scripts.
    pub script_files: Arc<ScriptFiles>,
    /// The commands that were rejected although Redis would run them.
    pub rejections: RedisRejections,
}

impl RedisState {
    /// Creates the state of a node that keeps its scripts in `data_dir`.
    pub fn new(data_dir: &Path) -> Self {
        Self {
            pubsub: PubSub::default(),
            script_files: Arc::new(ScriptFiles::new(data_dir)),
            rejections: RedisRejections::default(),
        }
    }
}
