//! The contents of client-side caches, which every write of the client invalidates. `cache` fills them.

pub(crate) mod registry;
pub(crate) mod store;
