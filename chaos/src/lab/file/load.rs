//! Parses the `[load]` table, which defines the client workload.

use serde::Deserialize;
use toml::Spanned;

use super::mistake::{Mistake, one_of, within};
use crate::lab::experiment::{Load, Reads};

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
    /// Returns the position of the setting that determines the volume of the load: `rate`, or else
    /// `clients`.
    pub(super) fn at(&self) -> Option<std::ops::Range<usize>> {
        let rate = self.rate.as_ref().map(Spanned::span);
        rate.or_else(|| self.clients.as_ref().map(Spanned::span))
    }
}

pub(super) fn load(raw: &RawLoad) -> Result<Load, Mistake> {
    let clients = within("clients", raw.clients.as_ref(), 4, (1, CLIENTS_MAX))?;
    let of = match &raw.of {
        None => Of::Everything,
        Some(of) => one_of(
            "of",
            of,
            &[
                ("everything", Of::Everything),
                ("keys", Of::Keys),
                ("transactions", Of::Transactions),
                ("bank", Of::Bank),
            ],
        )?,
    };
    let (clients, transactors) = match of {
        Of::Everything => (clients, clients.div_ceil(2)),
        Of::Keys => (clients, 0),
        Of::Transactions | Of::Bank => (0, clients),
    };
    let reads = [
        ("linearizable", Reads::Linearizable),
        ("eventual", Reads::Eventual),
    ];
    Ok(Load {
        clients,
        transactors,
        rate: within("rate", raw.rate.as_ref(), 10, (1, RATE_MAX))?,
        keys: within("keys", raw.keys.as_ref(), 8, (1, 1_000))?,
        writes_percent: within("writes", raw.writes.as_ref(), 50, (0, 100))?,
        is_bank: matches!(of, Of::Bank),
        reads: match &raw.reads {
            None => Reads::Linearizable,
            Some(given) => one_of("reads", given, &reads)?,
        },
    })
}

#[derive(Clone, Copy)]
enum Of {
    Everything,
    Keys,
    Transactions,
    Bank,
}
