//! The simulated world: machines, network, disks, clocks, clients and a nemesis, all of one seed.
//!
//! What it is not: the core's rules are not repeated here, and no wall clock, thread or socket is in a run. What clients were told
//! is judged in `checkers` and `serial`.
//!
//! Invariant: a run is a function of its [`Options`](scenario::Options). Whoever breaks that breaks the same-seed test.
//!
//! Read `scenario` (what a seed stands for), `world` (the loop), `node` (a machine).

pub mod arrivals;
pub mod backup;
pub mod client;
pub mod clock;
pub mod disk;
pub mod history;
pub mod keys;
pub mod lineage;
pub mod mapping;
pub mod nemesis;
pub mod network;
pub mod node;
pub mod operator;
pub mod plant;
pub mod queue;
pub mod rng;
pub mod roster;
pub mod run;
pub mod scenario;
pub mod script;
pub mod swarm;
pub mod times;
pub mod trace;
pub mod transact;
pub mod violation;
pub mod world;
