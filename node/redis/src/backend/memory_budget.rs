//! Bounds the data that one command or transaction reads, and the data that it returns.

use meridian_node_server::service::KvService;

use crate::limits::REDIS_COMMAND_MEMORY_MIN;
use crate::protocol::errors;
use crate::protocol::reply::Reply;

pub(crate) fn memory_budget(service: &KvService) -> usize {
    service.client_buffers.limit().max(REDIS_COMMAND_MEMORY_MIN)
}

pub(crate) fn check_memory(service: &KvService, bytes: usize) -> Result<(), Reply> {
    let budget = memory_budget(service);
    if bytes <= budget {
        return Ok(());
    }
    Err(errors::too_large(format!(
        "the command needs more than this node's budget of {budget} bytes; use fewer keys at a time; nothing was done"
    )))
}
