//! Whether a node may serve from its store: `docs/internals/membership.md`, "An old disk that is put back".

use serde::{Deserialize, Serialize};

/// What a node has found out about its store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Clearance {
    /// It serves: nobody has said otherwise.
    #[default]
    Given,
    /// The other nodes are being asked which store is on record. Nobody is served yet.
    Asked,
    /// Nobody is ever served from this store again.
    Denied(Denial),
}

/// Why a store serves nobody any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Denial {
    /// The cluster has another store of the node on record.
    Replaced,
    /// The cluster has the node no more.
    Removed,
}
