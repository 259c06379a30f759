//! Commands that report information about the server, such as `INFO`, `CONFIG GET`, `COMMAND` and
//! `TIME`.
//!
//! | module | responsibility |
//! |---|---|
//! | `server_commands` | the replies to `CONFIG GET`, `COMMAND`, `TIME` and `HELLO` |
//! | `info`, `key_count_cache` | `INFO`, and the cache of the key counts that it reports |
//! | `unique_timestamps` | the distinct timestamps that `TIME` returns |

mod info;
pub(super) mod key_count_cache;
pub(super) mod server_commands;
pub(super) mod unique_timestamps;
