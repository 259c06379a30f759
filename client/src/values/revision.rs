//! The revisions of a watch. A node sends only the parts that an event changes, and they are put together when the
//! application asks for the token. An event then costs the same in a keyspace of any size.

use std::fmt;
use std::hash::{Hash, Hasher};
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use az::SaturatingAs;
use bytes::Bytes;
use meridian_proto::kv::v1 as wire;

use super::error::Error;
use super::tokens_and_op_ids::{TokenError, decode_token, encode_token};

/// The most parts that a node may announce. It is far above the number of shards.
const PARTS_MAX: usize = 1 << 16;

/// The most edits between two copies of all parts. It bounds the recursion that drops them.
const CHAIN_LENGTH_MAX: usize = 256;

type Part = Arc<[u8]>;

/// An opaque position in the changes of a keyspace. A watch can resume from it in any zone.
///
/// Use `to_string` and `parse` to convert it to and from text.
#[derive(Clone)]
pub struct Revision(Form);

#[derive(Clone)]
enum Form {
    Whole(Bytes),
    InParts(Arc<Link>),
}

/// The parts in which a revision differs from the previous one. The first link of a chain has all parts.
struct Link {
    previous: Option<Arc<Self>>,
    parts: Vec<(usize, Part)>,
    whole: OnceLock<Bytes>,
}

/// The parts of a stream's latest revision.
#[derive(Default)]
pub(crate) struct RevisionChain {
    parts: Vec<Part>,
    last: Option<Arc<Link>>,
    length: usize,
}

impl Revision {
    /// Returns the bytes of the token as a node issued them.
    pub fn as_bytes(&self) -> &Bytes {
        match &self.0 {
            Form::Whole(bytes) => bytes,
            Form::InParts(link) => link.whole.get_or_init(|| link.assemble()),
        }
    }

    /// Returns whether the token is empty, which is the default.
    pub const fn is_empty(&self) -> bool {
        matches!(&self.0, Form::Whole(bytes) if bytes.is_empty())
    }
}

impl Link {
    fn assemble(&self) -> Bytes {
        let chain: Vec<&Self> =
            std::iter::successors(Some(self), |link| link.previous.as_deref()).collect();
        let mut parts: Vec<&[u8]> = vec![&[]; chain.last().map_or(0, |first| first.parts.len())];
        for (index, part) in chain.iter().rev().flat_map(|link| &link.parts) {
            if let Some(slot) = parts.get_mut(*index) {
                *slot = part;
            }
        }
        parts.concat().into()
    }
}

impl RevisionChain {
    /// Returns the revision that an event or a message has, or `None` if it is unchanged.
    pub(crate) fn next(
        &mut self,
        whole: Bytes,
        changed: &[wire::RevisionPart],
    ) -> Result<Option<Revision>, Error> {
        let Some(count) = changed
            .first()
            .map(|part| part.count.saturating_as::<usize>())
        else {
            return Ok((!whole.is_empty()).then(|| whole.into()));
        };
        let is_restart = count != self.parts.len() || self.length >= count.min(CHAIN_LENGTH_MAX);
        self.parts.resize_with(count.min(PARTS_MAX), Part::default);

        // The copies keep a revision from holding on to the buffer of its message.
        let mut parts = Vec::with_capacity(changed.len());
        for part in changed {
            let index = part.index.saturating_as::<usize>();
            let slot = self.parts.get_mut(index);
            let slot = slot.ok_or_else(|| {
                Error::bad_response("invalid response from the node: a revision has too many parts")
            })?;
            *slot = part.content.as_ref().into();
            parts.push((index, Arc::clone(slot)));
        }
        if is_restart {
            (self.last, self.length) = (None, 0);
            parts = self.parts.iter().cloned().enumerate().collect();
        }

        let link = Arc::new(Link {
            previous: self.last.take(),
            parts,
            whole: OnceLock::new(),
        });
        (self.last, self.length) = (Some(Arc::clone(&link)), self.length + 1);
        Ok(Some(Revision(Form::InParts(link))))
    }
}

impl Default for Revision {
    fn default() -> Self {
        Bytes::new().into()
    }
}

impl From<Bytes> for Revision {
    fn from(bytes: Bytes) -> Self {
        Self(Form::Whole(bytes))
    }
}

impl PartialEq for Revision {
    fn eq(&self, other: &Self) -> bool {
        self.as_bytes() == other.as_bytes()
    }
}

impl Eq for Revision {}

impl Hash for Revision {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_bytes().hash(state);
    }
}

impl fmt::Debug for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Revision").field(self.as_bytes()).finish()
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&encode_token(self.as_bytes()))
    }
}

impl FromStr for Revision {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        decode_token(text).map(Self::from)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(index: u32, count: u32, content: String) -> wire::RevisionPart {
        wire::RevisionPart {
            index,
            count,
            content: content.into(),
        }
    }

    #[test]
    fn every_revision_keeps_the_parts_of_its_event() {
        let (mut chain, mut parts) = (RevisionChain::default(), vec![String::new(); 3]);
        let mut revisions = Vec::new();
        for number in 0..20_u32 {
            let (index, content) = (number * number % 3, number.to_string());
            parts[index as usize].clone_from(&content);
            let revision = chain.next(Bytes::new(), &[part(index, 3, content)]);
            revisions.push((revision.unwrap().unwrap(), parts.concat()));
        }

        for (revision, expected) in revisions {
            assert_eq!(revision, Revision::from(Bytes::from(expected)));
        }
        assert_eq!(chain.next(Bytes::new(), &[]).unwrap(), None);
    }

    #[test]
    fn part_beyond_the_count_is_rejected() {
        for (index, count) in [(3, 3), (u32::MAX - 1, u32::MAX)] {
            let parts = [part(index, count, String::new())];
            assert!(RevisionChain::default().next(Bytes::new(), &parts).is_err());
        }
    }
}
