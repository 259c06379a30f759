//! Finds a compiled script in the cache, or compiles its source and adds it there.

use std::sync::Arc;

use bytes::Bytes;
use meridian_node_server::redis_state::script_files::script_name;
use meridian_proto::peer::v1 as peer;

use super::ScriptCall;
use super::compilation::Script;
use crate::RedisFrontend;
use crate::protocol::reply::Reply;
use crate::transactions::steps::TxnStep;

impl RedisFrontend {
    pub(super) fn cached_script(&self, name: &str) -> Option<Arc<Script>> {
        let flushes = self.redis.script_files.flush_count();
        self.scripts.cache.find(name, flushes)
    }

    pub(super) async fn load_script(&self, text: &Bytes) -> Result<Arc<Script>, Reply> {
        if let Some(script) = self.cached_script(&script_name(text)) {
            return Ok(script);
        }

        // Copy the source, so that it does not keep the large read buffer alive.
        let text = Bytes::copy_from_slice(text);
        let compiled = self
            .scripts
            .pool
            .run(self.command_timeout(), move |_| Script::new(text));
        let script = Arc::new(compiled.await??);
        self.scripts.cache.add(&script);
        Ok(script)
    }

    /// Returns the step for a script call that another node has forwarded.
    pub(crate) async fn script_from_wire(
        &self,
        call: peer::RedisScript,
        arguments: Vec<Bytes>,
    ) -> Result<TxnStep, Reply> {
        Ok(TxnStep::Script(Arc::new(ScriptCall {
            script: self.load_script(&call.source).await?,
            keys: call.keys,
            arguments,
            may_write: call.may_write,
            seed: call.seed,
        })))
    }
}
