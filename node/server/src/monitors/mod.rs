//! Background tasks that each measure one thing periodically, and publish the result or act on it.

pub mod catch_up;
pub mod clock;
pub mod corruption;
mod cpu_load;
pub mod disk_space;
pub mod disk_watchdog;
pub mod grpc_health;
pub mod health;
pub mod history;
pub mod leader_load;
pub mod removal;
pub mod round_trips;
pub mod stored_time;
pub mod usage;
