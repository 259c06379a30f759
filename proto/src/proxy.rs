//! The names with which a client calls one node through any other, such as the one that a load balancer picks.
//!
//! The client sends the unchanged call to [`PATH`], and names its real method and its target in the metadata. A node of an
//! earlier release would ignore metadata, but it rejects the unknown path, so no call runs on the wrong node.

/// The path of a proxied call on the client port.
pub const PATH: &str = "/kv.v1.Kv/Proxy";

/// The metadata key for the path of the method to call.
pub const METHOD_KEY: &str = "proxy-method";

/// The metadata key for the name of the node that must serve the call. If it is empty, any node may.
pub const NODE_KEY: &str = "proxy-node";

/// The metadata key for the id of the cluster that must serve the call.
pub const CLUSTER_ID_KEY: &str = "proxy-cluster-id";

/// The response metadata key whose presence means that the target has handled the call.
pub const DELIVERED_KEY: &str = "proxy-delivered";

/// The response metadata key whose presence means that the call has not reached its target, and had no effect.
pub const REFUSED_KEY: &str = "proxy-refused";
