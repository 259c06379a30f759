//! Makes a script that one node has received available at all nodes, even after restarts.
//!
//! A node stores the script in its own files and sends it to the reachable peers. A node that does
//! not have a script fetches it from its peers. None of this needs a quorum or a keyspace, and a
//! failure to share a script never fails a command.

use std::time::Duration;

use bytes::Bytes;
use meridian_node_server::redis_state::script_files::script_name;
use meridian_proto::peer::v1::ScriptsRequest;
use meridian_proto::peer::v1::scripts_request::Action;
use tokio::time::timeout;

use crate::RedisFrontend;
use crate::protocol::reply::Reply;

/// The maximum time that a command waits for peers to store a new script. A slower peer fetches the
/// script when it needs it.
const STORE_WAIT: Duration = Duration::from_millis(300);

/// The maximum time that a command waits for peers to return or to delete scripts.
const FETCH_WAIT: Duration = Duration::from_secs(1);

impl RedisFrontend {
    /// Stores a script on this node and on the reachable peers. Returns whether this node has
    /// stored it.
    pub(super) async fn share_script(&self, text: &Bytes) -> bool {
        let action = Action::Store(text.clone());
        let to_peers = self.send_to_peers(&action, STORE_WAIT);
        let files = &self.redis.script_files;
        let (stored, _) = tokio::join!(files.execute(action.clone()), to_peers);
        stored
            .inspect_err(|error| self.log_script_file_error(error))
            .is_ok()
    }

    /// Returns the source of the script `name`, if this node or a reachable peer has it.
    pub(super) async fn find_script(&self, name: &str) -> Option<Bytes> {
        let action = Action::Fetch(name.to_owned());
        let files = &self.redis.script_files;
        match files.execute(action.clone()).await {
            Ok(Some(text)) => return Some(text),
            Ok(None) => {}
            Err(error) => self.log_script_file_error(&error),
        }
        let from_peers = self.send_to_peers(&action, FETCH_WAIT).await.into_iter();
        let mut text = from_peers.rev().find(|text| script_name(text) == name);
        if text.is_none() {
            // If the keyspace is unavailable, the lookup times out. The `NOSCRIPT` error then makes
            // the client send the source again.
            text = timeout(FETCH_WAIT, self.get_script_key(name)).await.ok()?;
        }
        if let Err(error) = files.execute(Action::Store(text.clone()?)).await {
            self.log_script_file_error(&error);
        }
        text
    }

    /// Deletes all scripts, on this node and on the reachable peers.
    pub(super) async fn flush_scripts(&self) -> Result<(), Reply> {
        self.delete_script_keys().await?;
        self.send_to_peers(&Action::Flush(true), FETCH_WAIT).await;
        let flushed = self.redis.script_files.execute(Action::Flush(true));
        let failed =
            |error| Reply::error(format!("UNKNOWN cannot delete the script files: {error}"));
        flushed.await.map(drop).map_err(failed)
    }

    /// Asks all peers to store, fetch or delete scripts, as `action` specifies, and returns the
    /// script sources in their responses.
    async fn send_to_peers(&self, action: &Action, time_limit: Duration) -> Vec<Bytes> {
        let responses =
            self.service
                .calls
                .links
                .call_all_peers(time_limit, |mut peer| async move {
                    let action = Some(action.clone());
                    peer.scripts(ScriptsRequest { action }).await
                });
        let responses = responses.await.into_values();
        responses.filter_map(|response| response.text).collect()
    }

    fn log_script_file_error(&self, error: &std::io::Error) {
        if let Some(suppressed) = self.scripts.file_errors.allow() {
            tracing::warn!(%error, suppressed, "cannot access the script files; scripts are kept in memory only");
        }
    }
}
