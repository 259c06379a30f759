//! Raises the process's open file limit and determines how many file descriptors are available for
//! connections.

use meridian_storage::RocksOptions;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::{CONNECTIONS_BEYOND_MAX, CONNECTIONS_MAX, CONNECTIONS_MIN, SCRAPERS_MAX};

/// File descriptors reserved for the store's files other than open tables (logs, the manifest,
/// tables being written) and for the process itself.
const OTHERS: usize = 128;

/// Incoming connections allowed per peer: its current link, and earlier ones that this node has not
/// yet detected as closed.
const LINKS_PER_NODE: usize = 4;

/// The maximum numbers of client and peer connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    pub(crate) clients: usize,
    pub(crate) links: usize,
}

/// Raises the open file limit as far as needed, and derives the connection limits for a cluster of
/// `nodes` nodes.
pub(crate) fn share(nodes: usize) -> Shares {
    let wanted = kept(nodes) + CONNECTIONS_MAX;
    let limit = raise(u64::try_from(wanted).unwrap_or(u64::MAX));
    let shares = Shares::of(usize::try_from(limit).unwrap_or(usize::MAX), nodes);
    let clients = shares.clients;
    if limit < u64::try_from(kept(nodes) + CONNECTIONS_MIN).unwrap_or(u64::MAX) {
        tracing::warn!(
            limit,
            clients,
            "the open file limit is low and allows few client connections; raise the hard limit (`ulimit -Hn`)"
        );
    } else {
        tracing::info!(
            limit,
            clients,
            "derived the maximum number of client connections from the open file limit"
        );
    }
    shares
}

/// Returns the number of file descriptors that are not available for client connections.
const fn kept(nodes: usize) -> usize {
    let links = (LINKS_PER_NODE + 1) * nodes;
    RocksOptions::TABLES_OPEN_MAX + OTHERS + links + CONNECTIONS_BEYOND_MAX + SCRAPERS_MAX
}

impl Shares {
    fn of(limit: usize, nodes: usize) -> Self {
        let left = limit.saturating_sub(kept(nodes));
        Self {
            clients: left.clamp(CONNECTIONS_MIN, CONNECTIONS_MAX),
            links: LINKS_PER_NODE * nodes,
        }
    }
}

/// Raises the soft limit to `target`, or as far as the hard limit allows. Returns the resulting
/// soft limit.
fn raise(wanted: u64) -> u64 {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let (soft, hard) = (current.unwrap_or(u64::MAX), maximum.unwrap_or(u64::MAX));
    let raised = wanted.min(hard);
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
    fn clients_get_what_the_store_and_the_links_leave_within_bounds() {
        let clients = |limit| Shares::of(limit, 9).clients;
        assert_eq!(clients(kept(9) + 700), 700);
        assert_eq!(clients(256), CONNECTIONS_MIN);
        assert_eq!(clients(usize::MAX), CONNECTIONS_MAX);
        assert_eq!(Shares::of(256, 9).links, 36);
    }

    #[test]
    fn a_limit_that_suffices_is_left_alone() {
        let soft = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
        assert_eq!(raise(1), soft);
    }
}
