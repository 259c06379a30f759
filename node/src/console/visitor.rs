//! The logged-in user of a console request. The console calls the node's services with this user's
//! identity.

use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::admin::v1::nodes_client::NodesClient;
use meridian_proto::kv::v1::kv_client::KvClient;

use super::Console;
use super::sessions::Session;
use crate::access::Inside;
use crate::connections::Remote;
use crate::limits::ANSWER_BYTES_MAX;

/// A logged-in user, with in-process gRPC clients that act on the user's behalf.
pub(super) struct Visitor<'a> {
    pub(super) console: &'a Console,
    pub(super) session: Session,
    pub(super) remote: Remote,
}

impl Visitor<'_> {
    /// Returns an in-process channel to the node's services, authenticated as this user.
    fn inside(&self) -> Inside {
        Inside {
            access: self.console.access.clone(),
            services: self.console.services.clone(),
            bearer: self.session.bearer.clone(),
            remote: self.remote.clone(),
        }
    }

    pub(super) fn admin(&self) -> AdminClient<Inside> {
        AdminClient::new(self.inside()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }

    pub(super) fn nodes(&self) -> NodesClient<Inside> {
        NodesClient::new(self.inside())
    }

    pub(super) fn kv(&self) -> KvClient<Inside> {
        KvClient::new(self.inside()).max_decoding_message_size(ANSWER_BYTES_MAX)
    }
}
