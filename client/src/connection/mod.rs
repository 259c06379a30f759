//! Addresses, authentication, proxies and the stream to one node.

pub(crate) mod endpoints;
pub(crate) mod link;
pub(crate) mod node_address;
pub(crate) mod password_auth;
pub(crate) mod proxy_endpoints;
pub(crate) mod proxy_transport;
pub(crate) mod server_identity;
pub(crate) mod verified_channel;
