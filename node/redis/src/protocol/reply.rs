//! Replies, and their encoding in RESP2 and RESP3.

use std::fmt::Write as _;

use bytes::Bytes;

use super::output_buffer::OutputBuffer;

/// The version of the Redis protocol (RESP) that a client has selected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RespVersion {
    #[default]
    Resp2,
    Resp3,
}

/// A reply or a pub/sub message, independent of the protocol version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    /// A simple string such as `OK`.
    Status(&'static str),
    /// A simple string whose text comes from a script.
    ScriptStatus(String),
    /// An error. Its first word is the error code, and clients map some codes to exception classes.
    Error(String),
    /// An error whose text comes from a script. It may contain user data, and its code means nothing to the node.
    ScriptError(String),
    Number(i64),
    Bulk(Bytes),
    /// Human-readable text: a verbatim string in RESP3, and a bulk string in RESP2.
    Text(String),
    Null,
    /// The reply to an aborted transaction. RESP2 encodes it differently from `Null`.
    NullArray,
    List(Vec<Self>),
    /// A pub/sub message, or the confirmation of a subscription change.
    Push(Vec<Self>),
    Map(Vec<(&'static str, Self)>),
    /// The fields of a hash, as pairs of name and value.
    Fields(Vec<(Bytes, Bytes)>),
    /// A map that a script returns: keys and values, alternating.
    Pairs(Vec<Self>),
    /// Pairs such as members and their scores, alternating. RESP3 has an array for each pair.
    PairList(Vec<Self>),
    Set(Vec<Self>),
    Boolean(bool),
    /// A floating-point number, as text.
    Double(String),
    /// An integer of any size, as text.
    BigNumber(String),
    /// A verbatim string, which begins with its format: three letters and a colon.
    Verbatim(Bytes),
    /// A reply that another node has encoded for the client's protocol version.
    Encoded(Bytes),
}

impl Reply {
    /// Returns the size of the values in the reply. Encoding copies each of them, even if they share one buffer.
    pub(crate) fn payload_bytes(&self) -> usize {
        match self {
            Self::Bulk(value) | Self::Verbatim(value) | Self::Encoded(value) => value.len(),
            Self::List(items)
            | Self::Push(items)
            | Self::Pairs(items)
            | Self::PairList(items)
            | Self::Set(items) => items.iter().map(Self::payload_bytes).sum(),
            Self::Fields(fields) => fields
                .iter()
                .map(|(name, value)| name.len() + value.len())
                .sum(),
            Self::Status(_)
            | Self::ScriptStatus(_)
            | Self::Error(_)
            | Self::ScriptError(_)
            | Self::Number(_)
            | Self::Text(_)
            | Self::Null
            | Self::NullArray
            | Self::Boolean(_)
            | Self::Double(_)
            | Self::BigNumber(_)
            | Self::Map(_) => 0,
        }
    }

    pub(crate) const OK: Self = Self::Status("OK");

    pub(crate) fn error(message: impl Into<String>) -> Self {
        Self::Error(message.into())
    }

    pub(crate) fn text(text: &str) -> Self {
        Self::Bulk(Bytes::copy_from_slice(text.as_bytes()))
    }

    pub(crate) fn count(count: impl TryInto<i64>) -> Self {
        Self::Number(count.try_into().unwrap_or(i64::MAX))
    }

    pub(crate) fn flag(value: bool) -> Self {
        Self::Number(i64::from(value))
    }

    pub(crate) fn to_bytes(&self, protocol: RespVersion) -> Bytes {
        let mut out = OutputBuffer::default();
        self.encode(protocol, &mut out);
        let chunks: Vec<Bytes> = std::iter::from_fn(|| out.pop_chunk()).collect();
        chunks.concat().into()
    }

    pub(crate) fn encode(&self, protocol: RespVersion, out: &mut OutputBuffer) {
        let is_resp3 = protocol == RespVersion::Resp3;
        match self {
            Self::Status(status) => write_line(out, '+', status),
            Self::ScriptStatus(status) => write_line(out, '+', status.replace(['\r', '\n'], " ")),
            // The client would parse the text after a line break as the next reply.
            Self::Error(message) | Self::ScriptError(message) => {
                write_line(out, '-', message.replace(['\r', '\n'], " "));
            }
            Self::Number(number) => write_line(out, ':', number),
            Self::Bulk(bytes) => write_bulk(out, '$', bytes),
            Self::Text(text) if is_resp3 => write_bulk(out, '=', &format!("txt:{text}").into()),
            Self::Text(text) => write_bulk(out, '$', &text.clone().into()),
            Self::Null | Self::NullArray if is_resp3 => write_line(out, '_', ""),
            Self::Null => write_line(out, '$', -1),
            Self::NullArray => write_line(out, '*', -1),
            Self::Boolean(flag) if is_resp3 => write_line(out, '#', if *flag { 't' } else { 'f' }),
            Self::Boolean(flag) => write_line(out, ':', u8::from(*flag)),
            Self::Double(text) if is_resp3 => write_line(out, ',', text),
            Self::BigNumber(text) if is_resp3 => write_line(out, '(', text),
            Self::Double(text) | Self::BigNumber(text) => {
                write_bulk(out, '$', &text.clone().into());
            }
            Self::Encoded(bytes) => out.push_shared(bytes),
            Self::Verbatim(text) if is_resp3 => write_bulk(out, '=', text),
            Self::Verbatim(text) => write_bulk(out, '$', &text.slice(text.len().min(4)..)),
            Self::Pairs(replies) if is_resp3 => write_aggregate(out, protocol, '%', 2, replies),
            Self::PairList(replies) if is_resp3 => {
                write_line(out, '*', replies.len() / 2);
                replies
                    .chunks(2)
                    .for_each(|pair| write_aggregate(out, protocol, '*', 1, pair));
            }
            Self::Push(replies) if is_resp3 => write_aggregate(out, protocol, '>', 1, replies),
            Self::Set(replies) if is_resp3 => write_aggregate(out, protocol, '~', 1, replies),
            Self::List(replies)
            | Self::Pairs(replies)
            | Self::PairList(replies)
            | Self::Push(replies)
            | Self::Set(replies) => {
                write_aggregate(out, protocol, '*', 1, replies);
            }
            Self::Fields(fields) => {
                write_map_header(out, is_resp3, fields.len());
                for (name, value) in fields {
                    write_bulk(out, '$', name);
                    write_bulk(out, '$', value);
                }
            }
            Self::Map(entries) => {
                write_map_header(out, is_resp3, entries.len());
                for (name, reply) in entries {
                    write_bulk(out, '$', &Bytes::from_static(name.as_bytes()));
                    reply.encode(protocol, out);
                }
            }
        }
    }
}

/// Writes a RESP array, map, set or push message. Its encoded length counts groups of `width`
/// replies, such as the pairs of a map.
fn write_aggregate(
    out: &mut OutputBuffer,
    protocol: RespVersion,
    prefix: char,
    width: usize,
    replies: &[Reply],
) {
    write_line(out, prefix, replies.len() / width);
    for reply in replies {
        reply.encode(protocol, out);
    }
}

fn write_line(out: &mut OutputBuffer, prefix: char, text: impl std::fmt::Display) {
    // Writing to the in-memory buffer cannot fail.
    let _written = write!(out, "{prefix}{text}\r\n");
}

fn write_map_header(out: &mut OutputBuffer, is_resp3: bool, entries: usize) {
    let (prefix, length) = if is_resp3 { ('%', 1) } else { ('*', 2) };
    write_line(out, prefix, entries * length);
}

fn write_bulk(out: &mut OutputBuffer, prefix: char, bytes: &Bytes) {
    write_line(out, prefix, bytes.len());
    out.push_shared(bytes);
    out.push_copy(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply, protocol: RespVersion) -> String {
        let mut out = OutputBuffer::default();
        reply.encode(protocol, &mut out);
        String::from_utf8(out.pop_chunk().unwrap().to_vec()).unwrap()
    }

    #[test]
    fn replies_are_encoded_in_the_selected_protocol() {
        let map = Reply::Map(vec![("a", Reply::Number(-7))]);
        let cases = [
            (Reply::OK, "+OK\r\n", "+OK\r\n"),
            (Reply::text("é"), "$2\r\né\r\n", "$2\r\né\r\n"),
            (Reply::Text("x".into()), "$1\r\nx\r\n", "=5\r\ntxt:x\r\n"),
            (Reply::Null, "$-1\r\n", "_\r\n"),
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
            (Reply::NullArray, "*-1\r\n", "_\r\n"),
            (map, "*2\r\n$1\r\na\r\n:-7\r\n", "%1\r\n$1\r\na\r\n:-7\r\n"),
            (
                Reply::List(vec![Reply::OK]),
                "*1\r\n+OK\r\n",
                "*1\r\n+OK\r\n",
            ),
        ];
        for (reply, resp2, resp3) in cases {
            assert_eq!(encoded(&reply, RespVersion::Resp2), resp2);
            assert_eq!(encoded(&reply, RespVersion::Resp3), resp3);
        }
    }

    #[test]
    fn line_breaks_in_an_error_are_replaced() {
        let reply = Reply::error("ERR a\r\n+OK");
        assert_eq!(encoded(&reply, RespVersion::Resp2), "-ERR a  +OK\r\n");
    }
}
