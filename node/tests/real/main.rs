//! Integration tests that run real `kv-node` processes.
//!
//! They cover the parts that the simulator cannot: sockets, files, signals and exit codes.

#[cfg(test)]
mod access;
#[cfg(test)]
mod alter;
#[cfg(test)]
mod answers;
#[cfg(test)]
mod backups;
#[cfg(test)]
#[path = "../../../tls/tests/integration/broken/mod.rs"]
mod broken;
#[cfg(test)]
mod certs;
#[cfg(test)]
mod clocks;
#[cfg(test)]
mod cluster;
#[cfg(test)]
mod connections;
#[cfg(test)]
mod cut_off;
#[cfg(test)]
mod damage;
#[cfg(test)]
mod forgotten;
#[cfg(test)]
mod founding;
#[cfg(test)]
mod grants;
#[cfg(test)]
mod health;
#[cfg(test)]
mod identity;
#[cfg(test)]
mod joining;
#[cfg(test)]
mod leases;
#[cfg(test)]
mod levels;
#[cfg(test)]
mod manual;
#[cfg(test)]
mod measures;
#[cfg(test)]
mod messages;
#[cfg(test)]
mod newest;
#[cfg(test)]
mod old_disk;
#[cfg(test)]
mod one_zone;
#[cfg(test)]
mod promotion;
#[cfg(test)]
mod readers;
#[cfg(test)]
mod redis;
#[cfg(test)]
mod redis_guarantees;
#[cfg(test)]
mod redis_limits;
#[cfg(test)]
mod reflection;
#[cfg(test)]
mod refusals;
#[cfg(test)]
mod scripts;
#[cfg(test)]
mod secrets;
#[cfg(test)]
mod snapshot;
#[cfg(test)]
mod sync;
#[cfg(test)]
mod tls;
#[cfg(test)]
mod transactions;
#[cfg(test)]
mod watch;
#[cfg(test)]
mod zones;
