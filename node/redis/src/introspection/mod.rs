//! Commands that report information about the server, such as `INFO`, `CONFIG GET`, `COMMAND` and
//! `TIME`.
//!
//! | module | responsibility |
//! |---|---|
//! | `server_commands` | the replies to `CONFIG GET`, `COMMAND`, `TIME` and `HELLO` |
//! | `info`, `key_count_cache` | `INFO`, and the cache of the key counts that it reports |
//! | `client_list`, `slowlog` | `CLIENT LIST` and `SLOWLOG` |
//! | `unique_timestamps` | the distinct timestamps that `TIME` returns |

pub(super) mod client_list;
mod client_list_command;
mod info;
pub(super) mod key_count_cache;
pub(super) mod server_commands;
mod slowlog;
pub(super) mod unique_timestamps;
