//! How many files the process may have open, and how many of them may be connections.

use meridian_storage::RocksOptions;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::limits::{CONNECTIONS_BEYOND_MAX, CONNECTIONS_MAX, CONNECTIONS_MIN, SCRAPERS_MAX};

/// Files of the store beside its tables (logs, the manifest, tables being written), and what the process has open for itself.
const OTHERS: usize = 128;

/// Connections from one other node: its link, and earlier ones of which this end does not know yet that they are gone.
const LINKS_PER_NODE: usize = 4;

/// How many connections each port takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shares {
    pub(crate) clients: usize,
    pub(crate) links: usize,
}

/// Lets the process have as many files open as it may need, and shares them out; `nodes` are in the cluster.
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

/// Files that are not for clients.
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

/// Raises the soft limit to `wanted`, or as far as the hard one allows; what it is then.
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
