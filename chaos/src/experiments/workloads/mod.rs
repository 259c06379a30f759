//! The workloads that an experiment file can name. Each runs on local processes, and has its own checker.
//!
//! A new workload implements [`Workload`](workload::Workload), and gets a line in [`NamedWorkload`].

pub mod bank;
pub mod cache;
pub mod locks;
pub mod mirrors;
pub mod redis;
pub mod redis_reads;
pub mod stage;
pub mod watch;
pub mod workload;
pub mod writes;

use serde::Deserialize;

use workload::Workload;

/// Defines `NamedWorkload` from a list of workloads.
macro_rules! named_workloads {
    ($($name:ident($settings:ty)),* $(,)?) => {
        /// The table `[workload.NAME]` of an experiment file.
        #[derive(Clone, Debug, Deserialize)]
        #[serde(rename_all = "kebab-case")]
        pub enum NamedWorkload {
            $(#[doc = concat!("See [`", stringify!($settings), "`].")] $name($settings)),*
        }

        impl NamedWorkload {
            /// Returns the workload, whichever it is.
            pub fn get(&self) -> &dyn Workload {
                match self {
                    $(Self::$name(workload) => workload),*
                }
            }
        }
    };
}

named_workloads![
    Writes(writes::Writes),
    Bank(bank::Bank),
    Watch(watch::Watches),
    Locks(locks::Locks),
    Cache(cache::CachedReads),
    Mirrors(mirrors::Mirrors),
    Redis(redis::RedisCommands),
    RedisReads(redis_reads::RedisReads),
];
