//! Replies, and their encoding in RESP2 and RESP3.

use std::fmt::Write as _;

use bytes::Bytes;

use super::chunks::Chunks;

/// The protocol version that a client has selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// A reply or a pub/sub message, independent of the protocol version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Reply {
    /// A simple string such as `OK`.
    Status(&'static str),
    /// A simple string whose text comes from a script.
    Told(String),
    /// An error. Its first word is the error code, and clients map some codes to exception classes.
    Error(String),
    Number(i64),
    Bulk(Bytes),
    /// Human-readable text: a verbatim string in RESP3, and a bulk string in RESP2.
    Text(String),
    Nothing,
    /// The reply to an aborted transaction. RESP2 encodes it differently from `Null`.
    NotDone,
    List(Vec<Self>),
    /// A pub/sub message, or the confirmation of a subscription change.
    Push(Vec<Self>),
    Map(Vec<(&'static str, Self)>),
    /// The fields of a hash, as pairs of name and value.
    Fields(Vec<(Bytes, Bytes)>),
    /// A map that a script returns: keys and values, alternating.
    Pairs(Vec<Self>),
    Set(Vec<Self>),
    Boolean(bool),
    /// A floating-point number, as text.
    Double(String),
    /// An integer of any size, as text.
    BigNumber(String),
    /// A verbatim string, which begins with its format: three letters and a colon.
    Verbatim(Bytes),
}

impl Reply {
    pub(super) const OK: Self = Self::Status("OK");

    pub(super) fn error(message: impl Into<String>) -> Self {
        Self::Error(message.into())
    }

    pub(super) fn text(text: &str) -> Self {
        Self::Bulk(Bytes::copy_from_slice(text.as_bytes()))
    }

    pub(super) fn count(count: impl TryInto<i64>) -> Self {
        Self::Number(count.try_into().unwrap_or(i64::MAX))
    }

    pub(super) fn flag(holds: bool) -> Self {
        Self::Number(i64::from(holds))
    }

    pub(super) fn write(&self, protocol: Protocol, out: &mut Chunks) {
        let is_new = protocol == Protocol::Resp3;
        match self {
            Self::Status(status) => line(out, '+', status),
            Self::Told(status) => line(out, '+', status.replace(['\r', '\n'], " ")),
            // The client would parse the text after a line break as the next reply.
            Self::Error(message) => line(out, '-', message.replace(['\r', '\n'], " ")),
            Self::Number(number) => line(out, ':', number),
            Self::Bulk(bytes) => bulk(out, '$', bytes),
            Self::Text(text) if is_new => bulk(out, '=', &format!("txt:{text}").into()),
            Self::Text(text) => bulk(out, '$', &text.clone().into()),
            Self::Nothing | Self::NotDone if is_new => line(out, '_', ""),
            Self::Nothing => line(out, '$', -1),
            Self::NotDone => line(out, '*', -1),
            Self::Boolean(flag) if is_new => line(out, '#', if *flag { 't' } else { 'f' }),
            Self::Boolean(flag) => line(out, ':', u8::from(*flag)),
            Self::Double(text) if is_new => line(out, ',', text),
            Self::BigNumber(text) if is_new => line(out, '(', text),
            Self::Double(text) | Self::BigNumber(text) => bulk(out, '$', &text.clone().into()),
            Self::Verbatim(text) if is_new => bulk(out, '=', text),
            Self::Verbatim(text) => bulk(out, '$', &text.slice(text.len().min(4)..)),
            Self::Pairs(replies) if is_new => write_all(out, protocol, '%', 2, replies),
            Self::Push(replies) if is_new => write_all(out, protocol, '>', 1, replies),
            Self::Set(replies) if is_new => write_all(out, protocol, '~', 1, replies),
            Self::List(replies)
            | Self::Pairs(replies)
            | Self::Push(replies)
            | Self::Set(replies) => {
                write_all(out, protocol, '*', 1, replies);
            }
            Self::Fields(fields) => {
                begin_map(out, is_new, fields.len());
                for (name, value) in fields {
                    bulk(out, '$', name);
                    bulk(out, '$', value);
                }
            }
            Self::Map(entries) => {
                begin_map(out, is_new, entries.len());
                for (name, reply) in entries {
                    bulk(out, '$', &Bytes::from_static(name.as_bytes()));
                    reply.write(protocol, out);
                }
            }
        }
    }
}

/// Writes an aggregate type. Its encoded length counts groups of `width` replies, such as the pairs
/// of a map.
fn write_all(out: &mut Chunks, protocol: Protocol, mark: char, width: usize, replies: &[Reply]) {
    line(out, mark, replies.len() / width);
    for reply in replies {
        reply.write(protocol, out);
    }
}

fn line(out: &mut Chunks, mark: char, text: impl std::fmt::Display) {
    // Writing to the in-memory buffer cannot fail.
    let _written = write!(out, "{mark}{text}\r\n");
}

fn begin_map(out: &mut Chunks, is_new: bool, entries: usize) {
    let (mark, length) = if is_new { ('%', 1) } else { ('*', 2) };
    line(out, mark, entries * length);
}

fn bulk(out: &mut Chunks, mark: char, bytes: &Bytes) {
    line(out, mark, bytes.len());
    out.share(bytes);
    out.copy(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = Chunks::default();
        reply.write(protocol, &mut out);
        String::from_utf8(out.take().unwrap().to_vec()).unwrap()
    }

    #[test]
    fn replies_are_written_as_the_client_has_chosen() {
        let map = Reply::Map(vec![("a", Reply::Number(-7))]);
        let cases = [
            (Reply::OK, "+OK\r\n", "+OK\r\n"),
            (Reply::text("é"), "$2\r\né\r\n", "$2\r\né\r\n"),
            (Reply::Text("x".into()), "$1\r\nx\r\n", "=5\r\ntxt:x\r\n"),
            (Reply::Nothing, "$-1\r\n", "_\r\n"),
            (Reply::Boolean(false), ":0\r\n", "#f\r\n"),
            (Reply::Double("3".into()), "$1\r\n3\r\n", ",3\r\n"),
            (Reply::BigNumber("7".into()), "$1\r\n7\r\n", "(7\r\n"),
            (
                Reply::Verbatim("mkd:x".into()),
                "$1\r\nx\r\n",
                "=5\r\nmkd:x\r\n",
            ),
            (
                Reply::Set(vec![Reply::OK]),
                "*1\r\n+OK\r\n",
                "~1\r\n+OK\r\n",
            ),
            (
                Reply::Pairs(vec![Reply::OK; 2]),
                "*2\r\n+OK\r\n+OK\r\n",
                "%1\r\n+OK\r\n+OK\r\n",
            ),
            (Reply::NotDone, "*-1\r\n", "_\r\n"),
            (map, "*2\r\n$1\r\na\r\n:-7\r\n", "%1\r\n$1\r\na\r\n:-7\r\n"),
            (
                Reply::List(vec![Reply::OK]),
                "*1\r\n+OK\r\n",
                "*1\r\n+OK\r\n",
            ),
        ];
        for (reply, old, new) in cases {
            assert_eq!(written(&reply, Protocol::Resp2), old);
            assert_eq!(written(&reply, Protocol::Resp3), new);
        }
    }

    #[test]
    fn an_error_stays_on_its_line() {
        let reply = Reply::error("ERR a\r\n+OK");
        assert_eq!(written(&reply, Protocol::Resp2), "-ERR a  +OK\r\n");
    }
}
