//! A read-your-writes session that concurrent tasks can share.
//!
//! A session token records the writes that the session has made or read. Tokens are opaque, so the
//! client cannot merge them. The token in a response supersedes the token in its request, but the
//! tokens of concurrent responses do not supersede each other. The session therefore keeps all of
//! them and sends them as one bundle with the next request. The node merges them, and the session
//! drops the tokens that the response supersedes.
//!
//! Invariant: the stored tokens together record everything that any token returned to the session
//! has recorded.

use std::sync::{Arc, Mutex, PoisonError};

use az::SaturatingAs;
use bytes::{BufMut as _, Bytes, BytesMut};

use crate::values::tokens_and_op_ids::SessionToken;

/// The first byte of an encoded bundle of several session tokens. A single token never starts with
/// this byte.
const BUNDLE_MARKER: u8 = 255;

/// Provides read-your-writes and monotonic reads across zones and processes.
///
/// A session records the versions that it has read and written in one keyspace. Its reads wait
/// until the serving replica has received those versions. Clones share the same session. Attach it
/// with [`Keyspace::in_session`](crate::Keyspace::in_session).
#[derive(Clone, Debug, Default)]
pub struct Session(Arc<Mutex<StoredTokens>>);

#[derive(Debug, Default)]
struct StoredTokens {
    /// The session tokens that no later response has superseded, in order of arrival, each with a
    /// locally assigned sequence number.
    tokens: Vec<(u64, Bytes)>,
    next_sequence: u64,
}

/// The session token to send with one request. It may be a bundle of several stored tokens.
#[derive(Clone, Debug)]
pub(crate) struct RequestTokens {
    pub(crate) token: SessionToken,
    /// The stored session tokens with a sequence number below this one were sent with the request.
    /// They can be dropped when the response brings a newer token.
    covers_below: u64,
}

impl RequestTokens {
    /// Wraps a session token that the caller passed in a request's options, instead of one that a
    /// `Session` manages.
    pub(crate) const fn from_token(token: SessionToken) -> Self {
        Self {
            token,
            covers_below: 0,
        }
    }
}

impl Session {
    /// Creates an empty session.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a session that continues from the token of another session, which may come from
    /// another process or zone.
    pub fn from_token(token: SessionToken) -> Self {
        let session = Self::new();
        session.add(token.as_bytes());
        session
    }

    /// Returns a token with which another process can continue this session, in any zone.
    pub fn token(&self) -> SessionToken {
        self.request_tokens().token
    }

    pub(crate) fn request_tokens(&self) -> RequestTokens {
        let state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let token = match state.tokens.as_slice() {
            [] => SessionToken::begin(),
            [(_, only)] => only.clone().into(),
            many => encode_bundle(many).into(),
        };
        RequestTokens {
            token,
            covers_below: state.next_sequence,
        }
    }

    /// Stores the token from a response, and drops the stored tokens that were sent with its
    /// request.
    pub(crate) fn record_response(&self, sent: &RequestTokens, token: &SessionToken) {
        if token.is_empty() {
            return;
        }
        {
            let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
            state
                .tokens
                .retain(|(number, _)| *number >= sent.covers_below);
        }
        self.add(token.as_bytes());
    }

    fn add(&self, token: &Bytes) {
        if token.is_empty() {
            return;
        }
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let number = state.next_sequence;
        state.next_sequence += 1;
        state.tokens.push((number, token.clone()));
    }
}

/// Encodes several session tokens as one: `BUNDLE_MARKER`, then each token with a 4-byte length
/// prefix.
fn encode_bundle(tokens: &[(u64, Bytes)]) -> Bytes {
    let mut bundle = BytesMut::new();
    bundle.put_u8(BUNDLE_MARKER);
    for (_, token) in tokens {
        bundle.put_u32(token.len().saturating_as::<u32>());
        bundle.put_slice(token);
    }
    bundle.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token(byte: u8) -> SessionToken {
        Bytes::from(vec![byte; 3]).into()
    }

    #[test]
    fn response_token_replaces_the_token_of_its_request() {
        let session = Session::new();
        let first = session.request_tokens();
        assert_eq!(first.token, SessionToken::begin());
        session.record_response(&first, &token(1));
        let second = session.request_tokens();
        assert_eq!(second.token, token(1));
        session.record_response(&second, &token(2));
        assert_eq!(session.token(), token(2));
    }

    #[test]
    fn concurrent_response_tokens_are_kept_until_one_response_covers_them() {
        let session = Session::from_token(token(1));
        let (one, two) = (session.request_tokens(), session.request_tokens());
        session.record_response(&one, &token(2));
        session.record_response(&two, &token(3));
        let both = session.request_tokens();
        let expected = [
            &[BUNDLE_MARKER, 0, 0, 0, 3, 2, 2, 2][..],
            &[0, 0, 0, 3, 3, 3, 3],
        ]
        .concat();
        assert_eq!(both.token.as_bytes(), &expected);
        session.record_response(&both, &token(4));
        assert_eq!(session.token(), token(4));
    }

    #[test]
    fn response_without_a_token_keeps_the_stored_tokens() {
        let session = Session::from_token(token(1));
        let sent = session.request_tokens();
        session.record_response(&sent, &SessionToken::default());
        assert_eq!(session.token(), token(1));
    }
}
