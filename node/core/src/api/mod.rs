//! The inputs and outputs of a core: requests, responses and the messages between nodes.
//!
//! The *driver* is the code that runs a core, which is either the server or the simulator.

pub mod alter_handover;
pub mod backup;
pub mod cache_invalidation;
pub mod catch_up;
pub mod core_routing;
pub mod disk_speed;
pub mod fast_path;
pub mod feed;
pub mod field_selection;
pub mod growth;
pub mod inputs_outputs;
pub mod internal_requests;
pub mod key_count;
pub mod lease;
pub mod link_delays;
pub mod live_versions;
pub mod load_judge;
pub mod map_validation;
pub mod message_relay;
pub mod message_size;
pub mod mirror;
pub mod node_condition;
pub mod node_requests;
pub mod packed_records;
pub mod peer_message;
pub mod pulse;
pub mod put_then_add;
pub mod quorum_recovery;
pub mod read_levels;
pub mod recovered_writes;
pub mod redis_script_keys;
pub mod replica_health;
pub mod request;
pub(crate) mod request_origin;
pub mod request_wait;
pub mod restart_reason;
pub mod store_validity;
pub mod stored_reads;
pub mod traffic_class;
pub mod transaction;
pub mod transaction_log;
pub mod users;
pub mod watch;
pub mod write;
