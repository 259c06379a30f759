//! The state of the Redis front end that peers and status reports also use.

pub(crate) mod glob;
pub(crate) mod pubsub;
pub(crate) mod rejections;
pub(crate) mod script_files;
