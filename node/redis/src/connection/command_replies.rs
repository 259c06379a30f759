//! Sends the replies to commands, and records those that reject what Redis would run.

use meridian_node_server::redis_state::rejections::Cause;

use super::session::RedisSession;
use crate::commands;
use crate::protocol::reply::Reply;
use crate::protocol::unsupported;

/// The maximum length of the part of an error reply that is logged.
const DETAIL_CHARS_MAX: usize = 300;

impl RedisSession {
    /// Sends the reply to the command `name`, and returns its size.
    pub(super) fn send_command_reply(&self, name: &[u8], reply: &Reply) -> usize {
        let replies = if let Reply::List(replies) = reply
            && name.eq_ignore_ascii_case(b"exec")
        {
            replies
        } else {
            std::slice::from_ref(reply)
        };
        for reply in replies {
            if let Reply::Error(message) = reply
                && let Some(cause) = Cause::of_error(message)
            {
                self.record_rejection(name, cause, message);
            }
        }
        self.replies.push(reply, self.protocol)
    }

    pub(crate) fn record_rejection(&self, name: &[u8], cause: Cause, message: &str) {
        let known = commands::lookup(name).map(|spec| spec.name);
        let Some(command) = known.or_else(|| unsupported::command(name)) else {
            return;
        };
        // The reply to an unknown command repeats its arguments, which are the user's data.
        let detail = message.split(", with args").next().unwrap_or_default();
        let detail: String = detail.chars().take(DETAIL_CHARS_MAX).collect();

        let metrics = &self.frontend.service.calls.metrics;
        let keyspace = self.frontend.keyspace(self.database).unwrap_or_default();
        metrics.record_redis_rejection(keyspace, cause.reason);
        self.frontend
            .redis
            .rejections
            .record(keyspace, cause, command, &detail);
    }
}
