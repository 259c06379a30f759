//! Integration tests that run real `kv-node` processes.
//!
//! They cover the parts that the simulator cannot: sockets, files, signals and exit codes.

#[cfg(test)]
mod access;
#[cfg(test)]
mod alter;
#[cfg(test)]
mod backups;
#[cfg(test)]
mod bootstrap;
#[cfg(test)]
#[path = "../../../proto/tls/tests/integration/broken/mod.rs"]
mod broken;
#[cfg(test)]
mod certs;
#[cfg(test)]
mod client_api;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod connections;
#[cfg(test)]
mod damaged_journal;
#[cfg(test)]
mod damaged_values;
#[cfg(test)]
mod disk_loss;
#[cfg(test)]
mod erasure;
#[cfg(test)]
mod framed_links;
#[cfg(test)]
mod grants;
#[cfg(test)]
mod hash_tags;
#[cfg(test)]
mod health;
#[cfg(test)]
mod identity;
#[cfg(test)]
mod indexes;
#[cfg(test)]
mod join;
#[cfg(test)]
mod key_redaction;
#[cfg(test)]
mod keyspace_options;
#[cfg(test)]
mod lag_and_digests;
#[cfg(test)]
mod large_responses;
#[cfg(test)]
mod leader_layout;
#[cfg(test)]
mod leases;
#[cfg(test)]
mod levels;
#[cfg(test)]
mod lww;
#[cfg(test)]
mod manual;
#[cfg(test)]
mod memory_limit;
#[cfg(test)]
mod one_zone;
#[cfg(test)]
mod op_id_stamps;
#[cfg(test)]
mod partitions;
#[cfg(test)]
mod probes;
#[cfg(test)]
mod promotion;
#[cfg(test)]
mod proxied_calls;
#[cfg(test)]
mod quorum_recovery;
#[cfg(test)]
mod quotas;
#[cfg(test)]
mod readers;
#[cfg(test)]
mod rebuilds;
#[cfg(test)]
mod redis;
#[cfg(test)]
mod redis_blocked_pops;
#[cfg(test)]
mod redis_bounds;
#[cfg(test)]
mod redis_contention;
#[cfg(test)]
mod redis_guarantees;
#[cfg(test)]
mod redis_large_writes;
#[cfg(test)]
mod redis_limits;
#[cfg(test)]
mod redis_pipelines;
#[cfg(test)]
mod redis_pubsub;
#[cfg(test)]
mod redis_rejections;
#[cfg(test)]
mod redis_scripts;
#[cfg(test)]
mod redis_siblings;
#[cfg(test)]
mod reflection;
#[cfg(test)]
mod rejections;
#[cfg(test)]
mod released_data;
#[cfg(test)]
mod retried_results;
#[cfg(test)]
mod snapshot;
#[cfg(test)]
mod splits;
#[cfg(test)]
mod stale_disk;
#[cfg(test)]
mod strict_zones;
#[cfg(test)]
mod sync;
#[cfg(test)]
mod tls;
#[cfg(test)]
mod transaction_levels;
#[cfg(test)]
mod transactions;
#[cfg(test)]
mod usage_reports;
#[cfg(test)]
mod wan_links;
#[cfg(test)]
mod watch;
#[cfg(test)]
mod zone_failover;
#[cfg(test)]
mod zones;
