//! Causality tracking for Meridian: which writes have seen which others, and the resulting state of
//! a key.
//!
//! A **dot** identifies one write. It consists of a writer id and a sequence number. The writer
//! (the *actor*) is a shard's Raft group, and its id is an **incarnation**, which changes whenever
//! the group loses or rolls back its data. The state of a key is a [`SiblingSet`]: the versions
//! that no later write has seen, and one [`CausalContext`] that covers every write this replica has
//! seen. Zones converge to equal sets if they replicate each incarnation's writes in order, however
//! the incarnations are interleaved.
//!
//! This crate does no storage or network I/O, reads no clock and has no notion of shard placement.
//! It does not collect tombstones, and does not assign sequence numbers; the group does that in
//! `apply`.
//!
//! Invariants of the entire crate:
//! * Sequence numbers start at 1, so dot 0 of any incarnation counts as seen.
//! * Encodings are canonical: equal values have equal bytes, and every `decode` rejects bytes that
//!   no value encodes to.
//! * Untrusted bytes never cause a panic. A failed assertion indicates a bug in this program.
//!
//! Start with `context`, `sibling_set` and `write_context`, in that order. Counters are in
//! `counter` and `resolve_write`, last-writer-wins is in `lww`, and maps are in `subkey` and `map`.
//! `ttl_change` changes a TTL, and `derived` marks read-modify-writes. `codec` and `context_token` can be read independently.
//!
//! The sibling set follows Preguiça et al., "Dotted Version Vectors: Logical Clocks for Optimistic
//! Replication" (2012), with the single dots of Almeida et al., "Scalable and Accurate Causality
//! Tracking for Eventually Consistent Stores" (2014).

mod clear;
mod codec;
mod collection;
mod context;
pub mod context_token;
mod counter;
mod derived;
mod hlc;
mod ids;
mod key_digest;
mod lww;
mod map;
mod obsolete;
mod op_id;
mod rename_actor;
mod resolve_write;
mod session_token;
mod sibling;
mod sibling_set;
mod sibling_set_codec;
mod subkey;
mod ttl_change;
mod version_grouping;
mod version_vector;
mod write_context;

pub use clear::Clear;
pub use codec::DecodeError;
pub use collection::{
    AddCondition, CollectionKind, INLINE_BYTES_MAX, ListEnd, MEMBER_PREFIX, Member, MemberAction,
    MemberChange, MemberFailure, MemberOp, MemberRange, MemberResult, RangeBounds, Score,
    ScoreState, StoredMember, member_suffix, results_digest,
};
pub use context::CausalContext;
pub use context_token::{TokenError, TokenKey, TokenScope};
pub use counter::expiry::{CounterWrite, OverdueCounterMerge};
pub use counter::{CounterState, parse_integer};
pub use hlc::Hlc;
pub use ids::{Dot, Incarnation, ZoneId};
pub use key_digest::{content_digest, field_digest};
pub use map::{FieldChange, FieldVersion, Map, MapBuilder, MapChange, MapExtent};
pub use op_id::{OP_ID_TEXT_BYTES_MAX, OpId, OpIdError};
pub use rename_actor::{ActorRenaming, IncrementSplit};
pub use resolve_write::UpdateError;
pub use session_token::SessionVector;
pub use sibling::{Content, Sibling, TransactionTag};
pub use sibling_set::SiblingSet;
pub use subkey::{
    SUBKEY_OVERHEAD_BYTES, SUBKEY_PREFIX, SUBKEY_RANGE_END, Subkey, SubkeyKind, parent_key,
    subkey_prefix,
};
pub use ttl_change::{TtlChange, TtlTargets, TtlWrite};
pub use version_grouping::{GroupedVersion, NEVER_MS, SiblingDedup};
pub use version_vector::VersionVector;
pub use write_context::{ReplaceMode, put_context};
