//! A deterministic cluster simulator. One seed drives all nodes, disks, clocks and clients, the
//! network and the nemesis.
//!
//! The simulator runs the real core and does not reimplement any of its rules. A run uses no wall
//! clock, thread or socket. The modules `checkers` and `serializability` check the responses that
//! the clients received, with one file per guarantee. A checker never relies on the code under test to
//! confirm that this code is correct.
//!
//! Invariant: a run is a function of its [`RunOptions`](scenario::RunOptions). The determinism
//! test, which runs the same seed twice, fails if this is violated.
//!
//! Start with `scenario` (the configuration derived from a seed), `cluster` (the machines and the event loop),
//! `workloads` (what runs on them) and `world` (an ordinary run).

pub mod backup;
pub mod bandwidth;
pub mod catch_up;
pub mod checkers;
pub mod client;
mod cluster;
pub mod cluster_clock;
pub mod disaster;
pub mod disk;
pub mod event_queue;
pub mod fault_script;
pub mod feed;
pub mod forward_deliveries;
pub mod hardware_clock;
pub mod history;
pub mod idle;
pub mod injected_bugs;
pub mod key_prefixes;
pub mod keyspace_history;
pub mod map_workload;
pub mod mark_counts;
pub mod member_workload;
pub mod membership_plan;
pub mod nemesis;
pub mod network;
pub mod node;
pub mod operator_plan;
pub mod parallel_seeds;
pub mod replication_lag;
pub mod request_kinds;
pub mod rng;
mod round_gets;
pub mod run;
pub mod run_result;
pub mod scale;
pub mod scenario;
pub mod serializability;
mod simulation;
pub mod trace;
pub mod transact;
pub mod violation;
pub mod wan;
pub mod wan_cluster;
pub mod wire;
mod workloads;
pub mod world;
pub mod zone_loss;
