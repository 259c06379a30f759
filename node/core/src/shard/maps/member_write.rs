//! Turns a write of a set, a sorted set or a list into changes of the fields that store its members.

use bytes::Bytes;
use meridian_causal::{Content, MapChange, MemberChange, MemberFailure, MemberResult, UpdateError};

use crate::api::write::WriteIntent;
use crate::collections::{Draft, MemberSource, MemoryMembers, Writer, is_rejection};
use crate::error::Error;
use crate::shard::applier::{Applier, LoadedKey};
use crate::shard::records::indexed_members::IndexedMembers;
use crate::shard::write::WriteRejection;
use crate::store::keys::SubkeySummary;

/// The content to write in place of a request, and the results of the request's operations.
type ResolvedWrite = (Content, Vec<MemberResult>);

impl Applier<'_, '_, '_> {
    /// Evaluates `content` if it changes members, and otherwise returns it as it is. `state` is the key's record.
    /// The results must not exceed `result_bytes_max`.
    pub(in crate::shard) fn resolve_members(
        &self,
        key: &Bytes,
        state: &LoadedKey,
        intent: &WriteIntent,
        content: &Content,
        result_bytes_max: usize,
    ) -> Result<Result<ResolvedWrite, WriteRejection>, Error> {
        let Some(change) = content.members() else {
            return Ok(Ok((content.clone(), Vec::new())));
        };
        let replaces_all = *intent == WriteIntent::Overwrite || intent.is_conditional();
        let keeps_members = !replaces_all && SubkeySummary::has_visible_fields(state.subkeys);
        let stored = state
            .subkeys
            .zip(state.collection.as_deref())
            .filter(|_| keeps_members);
        let reader = stored
            .map(|(summary, collection)| self.key_reader().collection(key, summary, collection));
        let members = reader
            .as_ref()
            .map(IndexedMembers::open)
            .transpose()?
            .flatten();
        let evaluated = match members {
            Some(members) => self.evaluate(members, change, result_bytes_max),
            None if keeps_members => {
                return Ok(Err(WriteRejection::InvalidUpdate(UpdateError::WrongType)));
            }
            None => self.evaluate(MemoryMembers::default(), change, result_bytes_max),
        };
        let (fields, results) = match evaluated {
            Err(error) if is_rejection(&error) => return Ok(Err(WriteRejection::Other(error))),
            evaluated => evaluated?,
        };
        if let Some(failure) = results.iter().find_map(|result| result.failure) {
            let is_value = failure == MemberFailure::Absent && state.set.has_live();
            return Ok(Err(WriteRejection::Other(
                if is_value {
                    MemberFailure::WrongType
                } else {
                    failure
                }
                .into(),
            )));
        }
        let is_emptied = replaces_all && results.last().is_none_or(|last| last.size == 0);
        Ok(Ok((
            if is_emptied {
                Content::Tombstone
            } else {
                Content::Fields(Box::new(fields))
            },
            results,
        )))
    }

    fn evaluate(
        &self,
        source: impl MemberSource,
        change: &MemberChange,
        result_bytes_max: usize,
    ) -> Result<(MapChange, Vec<MemberResult>), Error> {
        let mut draft = Draft::new(
            source,
            Writer::new(self.peek_dot(), self.header.hlc).with_bugs(&self.injected_bugs),
        )
        .at_level(self.meta.feature_level);
        let results = draft.run_all(&change.ops)?;
        let bytes = results.iter().map(MemberResult::size_bytes).sum();
        if bytes > result_bytes_max {
            return Err(Error::too_large(
                "the size in bytes of the members that one write returns",
                bytes,
                result_bytes_max,
            ));
        }
        Ok((
            MapChange {
                fields: draft.into_changes(),
                renews: change.renews,
            },
            results,
        ))
    }
}

impl From<MemberFailure> for Error {
    fn from(failure: MemberFailure) -> Self {
        Self::InvalidUpdate(match failure {
            MemberFailure::WrongType => UpdateError::WrongType,
            MemberFailure::Absent => UpdateError::Absent,
            MemberFailure::NoSuchRank => UpdateError::NoSuchRank,
            MemberFailure::NotANumber => UpdateError::UndefinedScore,
        })
    }
}
