//! Executes the data commands, scripts and `MULTI` blocks that a client has sent together, in as few *rounds* as their order
//! allows. The commands of a round run concurrently. A lone command is a pipeline of one.
//!
//! Invariant: the replies are those of executing the commands in order, and are sent in that order.
//!
//! | module | responsibility |
//! |---|---|
//! | `plan`, `planning` | the commands of a pipeline; takes them from the input |
//! | `order` | assigns each to a round |
//! | `round` | executes a round |
//! | `lone` | executes a pipeline of one simple command |
//! | `bare_reads` | small reads that need no transaction |
//! | `replies` | holds the replies until the earlier ones are sent |

mod bare_reads;
mod lone;
mod order;
mod plan;
mod planning;
mod replies;
mod round;

pub(super) use plan::Pipeline;
