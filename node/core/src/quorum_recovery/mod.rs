//! Recovers a cluster that has permanently lost the quorum of its control group or of a `sync`
//! keyspace (`kv cluster recover`).
//!
//! One surviving node drives all others through these steps (`coordinator`):
//!
//! 1. *Survey.* Every survivor reports its catalog and the positions of its logs. `plan` derives the
//!    possible data loss, and an id with which the operator accepts it.
//! 2. *Fence.* Every survivor stores the plan, ignores all other nodes, and freezes its replicas of
//!    the groups that span zones (`participant`). It then reports their final positions.
//! 3. *Force.* The most complete replica of the control group applies its whole log, and becomes the
//!    only voter of a catalog without the lost nodes (`control::quorum_recovery`). That catalog names
//!    the replica of each `sync` group that does the same.
//! 4. *Report.* Once all have resumed, the coordinator lists the transactions that may have survived
//!    only in part (`partial_transactions`).
//!
//! Invariants:
//! * a group continues from a replica that has every entry that a survivor knows to be committed;
//! * no group is forced before all survivors have stored the fence, so a repeated or concurrent run
//!   chooses the same replicas;
//! * a recovered `sync` group acknowledges no client write.
//!
//! See `docs/internals/quorum-recovery.md`.

mod coordinator;
mod error;
pub(crate) mod partial_transactions;
pub(crate) mod participant;
mod plan;
mod replica_choice;

pub use coordinator::{LostMembers, RecoveryAction, RecoveryCoordinator};
pub use error::RecoveryError;
pub use partial_transactions::PartialTransaction;
pub use plan::{KeyspaceOutlook, KeyspaceState, RecoveryPlan};
