//! The results of operations on sets, sorted sets and lists.

use serde::{Deserialize, Serialize};

use super::operation::OVERHEAD_BYTES;
use super::{Member, Score};
use crate::codec::{CanonicalReader, DecodeError, put_len, put_varint};

/// The reason why an operation has had no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum MemberFailure {
    /// The key has another type.
    WrongType,
    /// The list does not exist.
    Absent,
    /// The list has no element with that rank.
    NoSuchRank,
    /// The sum of two infinite scores is not a number.
    NotANumber,
}

const FAILURES: [Option<MemberFailure>; 5] = [
    None,
    Some(MemberFailure::WrongType),
    Some(MemberFailure::Absent),
    Some(MemberFailure::NoSuchRank),
    Some(MemberFailure::NotANumber),
];

/// The result of one [`MemberOp`](super::MemberOp).
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberResult {
    /// The number that the action counts, if any.
    pub count: u64,
    /// The members that the action returns, if any.
    pub members: Vec<Member>,
    /// The number of members of the collection after the operation.
    pub size: u64,
    /// Set if the operation has failed.
    pub failure: Option<MemberFailure>,
}

impl MemberResult {
    /// Returns the approximate size of the result.
    pub fn size_bytes(&self) -> usize {
        let members = self.members.iter();
        OVERHEAD_BYTES
            + members
                .map(|member| member.value.len() + OVERHEAD_BYTES)
                .sum::<usize>()
    }

    /// Appends everything but `size`.
    fn encode_outcome(&self, out: &mut Vec<u8>) {
        out.push(self.failure.map_or(0, |failure| failure as u8 + 1));
        put_varint(out, self.count);
        put_len(out, self.members.len());
        for member in &self.members {
            put_len(out, member.value.len());
            out.extend_from_slice(&member.value);
            out.extend_from_slice(&member.score.get().to_be_bytes());
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.encode_outcome(out);
        put_varint(out, self.size);
    }

    pub(crate) fn read(reader: &mut CanonicalReader<'_>) -> Result<Self, DecodeError> {
        let malformed = || DecodeError::Malformed("invalid result of a collection operation");
        let failure = *FAILURES
            .get(usize::from(reader.byte()?))
            .ok_or_else(malformed)?;
        let count = reader.varint()?;
        let members = (0..reader.item_count(1 + size_of::<f64>())?).map(|_| {
            let (value, bytes) = (reader.value()?, reader.array()?);
            let score = Score::new(f64::from_be_bytes(bytes))
                .filter(|score| score.get().to_be_bytes() == bytes);
            Ok(Member {
                value,
                score: score.ok_or_else(malformed)?,
            })
        });
        let members = members.collect::<Result<_, DecodeError>>()?;
        Ok(Self {
            count,
            members,
            size: reader.varint()?,
            failure,
        })
    }
}

/// Extends `digest`, which covers earlier results and starts at 0, by `result`.
///
/// It leaves out the collection's size, so a transaction that compares digests conflicts only with writes
/// that change what its operations return.
pub fn results_digest(digest: u128, result: &MemberResult) -> u128 {
    let mut bytes = digest.to_be_bytes().to_vec();
    result.encode_outcome(&mut bytes);
    let mut extended = [0; 16];
    blake3::Hasher::new()
        .update(&bytes)
        .finalize_xof()
        .fill(&mut extended);
    u128::from_be_bytes(extended)
}
