//! Parses the `[load]` table, which defines the client workload.

use serde::Deserialize;
use toml::Spanned;

use super::error::{ParseError, parse_choice, parse_in_range};
use crate::experiments::experiment::{ExperimentLoad, ReadConsistency};

/// Maximum number of clients per zone. `RATE_MAX` limits the operations per second of each client.
const CLIENTS_MAX: u16 = 64;
const RATE_MAX: u64 = 1_000;

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RawLoad {
    clients: Option<Spanned<u16>>,
    rate: Option<Spanned<u64>>,
    keys: Option<Spanned<u16>>,
    writes: Option<Spanned<u16>>,
    of: Option<Spanned<String>>,
    reads: Option<Spanned<String>>,
}

impl RawLoad {
    /// Returns the byte range, in the experiment file, of the setting to blame if the load has too
    /// many operations: `rate`, or else `clients`.
    pub(super) fn volume_span(&self) -> Option<std::ops::Range<usize>> {
        let rate = self.rate.as_ref().map(Spanned::span);
        rate.or_else(|| self.clients.as_ref().map(Spanned::span))
    }
}

pub(super) fn parse_load(raw: &RawLoad) -> Result<ExperimentLoad, ParseError> {
    let clients = parse_in_range("clients", raw.clients.as_ref(), 4, (1, CLIENTS_MAX))?;
    let workload = match &raw.of {
        None => WorkloadKind::Everything,
        Some(workload) => parse_choice(
            "of",
            workload,
            &[
                ("everything", WorkloadKind::Everything),
                ("keys", WorkloadKind::Keys),
                ("transactions", WorkloadKind::Transactions),
                ("bank", WorkloadKind::Bank),
            ],
        )?,
    };
    let (clients, txn_clients) = match workload {
        WorkloadKind::Everything => (clients, clients.div_ceil(2)),
        WorkloadKind::Keys => (clients, 0),
        WorkloadKind::Transactions | WorkloadKind::Bank => (0, clients),
    };
    let reads = [
        ("linearizable", ReadConsistency::Linearizable),
        ("eventual", ReadConsistency::Eventual),
    ];
    Ok(ExperimentLoad {
        clients,
        txn_clients,
        rate: parse_in_range("rate", raw.rate.as_ref(), 10, (1, RATE_MAX))?,
        keys: parse_in_range("keys", raw.keys.as_ref(), 8, (1, 1_000))?,
        writes_percent: parse_in_range("writes", raw.writes.as_ref(), 50, (0, 100))?,
        is_bank: matches!(workload, WorkloadKind::Bank),
        reads: match &raw.reads {
            None => ReadConsistency::Linearizable,
            Some(given) => parse_choice("reads", given, &reads)?,
        },
    })
}

#[derive(Clone, Copy)]
enum WorkloadKind {
    Everything,
    Keys,
    Transactions,
    Bank,
}
