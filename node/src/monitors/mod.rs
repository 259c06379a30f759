//! Background tasks that each measure one thing periodically, and publish the result or act on it.

pub(crate) mod catch_up;
pub(crate) mod clock;
pub(crate) mod corruption;
pub(crate) mod disk_space;
pub(crate) mod disk_watchdog;
pub(crate) mod grpc_health;
pub(crate) mod health;
pub(crate) mod history;
pub(crate) mod removal;
pub(crate) mod round_trips;
pub(crate) mod usage;
