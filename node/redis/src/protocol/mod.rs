//! The Redis wire protocol (RESP2 and RESP3): parsing commands and encoding replies. These modules
//! do no I/O.
//!
//! | module | responsibility |
//! |---|---|
//! | `resp_parser`, `inline_commands` | parse received bytes into commands |
//! | `arguments` | parse integers, keywords and expiry times in arguments |
//! | `reply`, `errors` | the reply types and their encoding; the error replies |
//! | `output_buffer` | store encoded replies without copying large values |

pub(super) mod arguments;
pub(super) mod errors;
pub(super) mod floats;
pub(super) mod inline_commands;
pub(super) mod output_buffer;
pub(super) mod reply;
pub(super) mod resp_parser;
pub(super) mod unsupported;
