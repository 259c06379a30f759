//! The logged-in user of a console request. The console calls the node's services with this user's
//! identity.

use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::admin::v1::nodes_client::NodesClient;
use meridian_proto::admin::v1::usage_client::UsageClient;
use meridian_proto::kv::v1::kv_client::KvClient;

use super::Console;
use crate::access::console_sessions::ConsoleSession;
use crate::access::{InProcessChannel, RemoteInfo};
use crate::limits::RESPONSE_BYTES_MAX;

/// A logged-in user, with in-process gRPC clients that act on the user's behalf.
pub(super) struct ConsoleUser<'a> {
    pub(super) console: &'a Console,
    pub(super) session: ConsoleSession,
    pub(super) remote: RemoteInfo,
}

impl ConsoleUser<'_> {
    /// Returns an in-process channel to the node's services, authenticated as this user.
    fn channel(&self) -> InProcessChannel {
        InProcessChannel {
            access: self.console.access.clone(),
            services: self.console.services.clone(),
            principal: self.session.principal.clone(),
            remote: self.remote.clone(),
        }
    }

    pub(super) fn admin(&self) -> AdminClient<InProcessChannel> {
        AdminClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }

    pub(super) fn nodes(&self) -> NodesClient<InProcessChannel> {
        NodesClient::new(self.channel())
    }

    pub(super) fn usage(&self) -> UsageClient<InProcessChannel> {
        UsageClient::new(self.channel())
    }

    pub(super) fn kv(&self) -> KvClient<InProcessChannel> {
        KvClient::new(self.channel()).max_decoding_message_size(RESPONSE_BYTES_MAX)
    }
}
