//! The faults and changes that have several steps or a state of their own. `nemesis` draws the others.

pub(super) mod corruption;
pub(super) mod disk_replacement;
pub(super) mod lost_tail;
pub(super) mod node_deaths;
pub(super) mod node_loads;
pub(super) mod quotas;
pub(super) mod script;
pub(super) mod scrubs;
pub(super) mod sole_disk_loss;
pub(super) mod upgrades;
pub(super) mod wan;
pub(super) mod zone_retirement;
