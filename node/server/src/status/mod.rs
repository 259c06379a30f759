//! This node's own state: its lifecycle, its disk, its store, and the health that follows from them.

pub(crate) mod disk_latency;
mod disk_space;
pub mod floor;
pub(crate) mod health;
pub mod lifecycle;
mod local_status;
pub mod rebuild;
pub mod rebuild_files;
pub(crate) mod scrub;
mod store;

pub use local_status::LocalStatus;
