//! Raises the process's open file limit and determines how many file descriptors are available for
//! connections and for the tables of the store.

use az::SaturatingAs;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::{
    CONNECTIONS_MAX, CONNECTIONS_MIN, EXCESS_CONNECTIONS_MAX, SCRAPERS_MAX, TABLES_OPEN_MAX,
    TABLES_OPEN_MIN,
};

/// File descriptors reserved for the store's files other than open tables (logs, the manifest,
/// tables being written) and for the process itself.
const MISC_FILES: usize = 128;

/// Incoming connections allowed per peer: one for each traffic class and one for RPCs, and earlier
/// ones that this node has not yet detected as closed.
const LINKS_PER_NODE: usize = 10;

/// Outgoing connections per peer: one for each traffic class and one for RPCs. A peer in the same zone
/// has a framed connection instead of two of the classes.
const OUTGOING_LINKS_PER_NODE: usize = 4;

/// The maximum numbers of client and peer connections, and of open tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionLimits {
    /// Connections of gRPC and Redis clients together.
    pub clients: usize,
    /// Connections from peers.
    pub links: usize,
    /// Table files that the store keeps open.
    pub tables: usize,
}

/// Raises the open file limit as far as needed, and derives the connection limits for a cluster of
/// `nodes` nodes.
pub fn allocate(nodes: usize) -> ConnectionLimits {
    let target = reserved_fds(nodes) + CONNECTIONS_MAX + TABLES_OPEN_MAX;
    let limit = raise_fd_limit(target.saturating_as::<u64>());
    let limits = ConnectionLimits::from_fd_limit(limit.saturating_as::<usize>(), nodes);
    let clients = limits.clients;
    if limit < (reserved_fds(nodes) + CONNECTIONS_MIN).saturating_as::<u64>() {
        tracing::warn!(
            limit,
            clients,
            "the open file limit is low and allows few client connections; raise the hard limit (`ulimit -Hn`)"
        );
    } else {
        tracing::info!(
            limit,
            clients,
            tables = limits.tables,
            "derived the maximum numbers of client connections and open tables from the open file limit"
        );
    }
    limits
}

/// Returns the number of file descriptors that are not available for client connections.
const fn reserved_fds(nodes: usize) -> usize {
    let links = (LINKS_PER_NODE + OUTGOING_LINKS_PER_NODE) * nodes;
    TABLES_OPEN_MIN + MISC_FILES + links + EXCESS_CONNECTIONS_MAX + SCRAPERS_MAX
}

impl ConnectionLimits {
    fn from_fd_limit(limit: usize, nodes: usize) -> Self {
        let available = limit.saturating_sub(reserved_fds(nodes));
        Self {
            clients: available.clamp(CONNECTIONS_MIN, CONNECTIONS_MAX),
            links: LINKS_PER_NODE * nodes,
            tables: (TABLES_OPEN_MIN + available.saturating_sub(CONNECTIONS_MAX))
                .min(TABLES_OPEN_MAX),
        }
    }
}

/// Raises the soft limit to `target`, or as far as the hard limit allows. Returns the resulting
/// soft limit.
fn raise_fd_limit(target: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (soft, hard) = (current.unwrap_or(u64::MAX), maximum.unwrap_or(u64::MAX));
    let raised = target.min(hard);
    if raised <= soft {
        return soft;
    }
    let limit = Rlimit {
        current: Some(raised),
        maximum,
    };
    match setrlimit(Resource::Nofile, limit) {
        Ok(()) => raised,
        Err(error) => {
            tracing::warn!(%error, soft, raised, "cannot raise the open file limit");
            soft
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_limit_is_the_unreserved_remainder_within_bounds() {
        let clients = |limit| ConnectionLimits::from_fd_limit(limit, 9).clients;
        assert_eq!(clients(reserved_fds(9) + 700), 700);
        assert_eq!(clients(256), CONNECTIONS_MIN);
        assert_eq!(clients(usize::MAX), CONNECTIONS_MAX);
        assert_eq!(ConnectionLimits::from_fd_limit(256, 9).links, 90);
    }

    #[test]
    fn tables_get_the_descriptors_that_connections_leave() {
        let tables = |limit| ConnectionLimits::from_fd_limit(limit, 9).tables;
        let limits = [0, reserved_fds(9) + CONNECTIONS_MAX + 700, usize::MAX];
        assert_eq!(
            limits.map(tables),
            [TABLES_OPEN_MIN, TABLES_OPEN_MIN + 700, TABLES_OPEN_MAX]
        );
    }

    #[test]
    fn sufficient_fd_limit_is_not_changed() {
        let soft = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        assert_eq!(raise_fd_limit(1), soft);
    }
}
