//! Parses the two forms in which clients send commands: a RESP array of bulk strings, or an inline
//! command (one line of text).
//!
//! The parser is hand-written, because no other RESP value is a valid command, and a parser for all
//! of RESP would have to limit the nesting depth of arrays.
//!
//! Invariant: a length is validated before memory is allocated for it. An oversized argument is
//! skipped without being stored, and only its command is rejected. Malformed input closes the
//! connection, because the start of the next command cannot be found.

use bytes::{Buf as _, Bytes, BytesMut};

use super::inline_commands;

/// The maximum size of a line that contains a length. It is larger than any valid number needs.
const LENGTH_LINE_BYTES_MAX: usize = 64;

/// The maximum size of an inline command.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The size limits for one command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ParseLimits {
    /// The maximum number of arguments. Exceeding it closes the connection.
    pub(crate) arguments: usize,
    /// The maximum length that a client may declare in an argument's length prefix. Exceeding it
    /// closes the connection.
    pub(crate) declared_bytes: usize,
    /// The maximum size of an argument that the parser keeps. A longer argument is skipped, and its
    /// command is rejected.
    pub(crate) argument_bytes: usize,
    /// The maximum total size of the arguments that the parser keeps for one command. An argument
    /// that would exceed it is skipped, and its command is rejected.
    pub(crate) command_bytes: usize,
}

/// A parsed command: its name, followed by its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ParsedCommand {
    pub(crate) args: Vec<Bytes>,
    /// The size of the largest argument that was skipped because of a limit, or 0 if none was
    /// skipped.
    pub(crate) skipped_bytes: usize,
}

impl ParsedCommand {
    pub(crate) fn size_bytes(&self) -> usize {
        self.args.iter().map(Bytes::len).sum()
    }

    /// Returns whether this command is really a line of an HTTP request.
    ///
    /// A web page can make a browser send a request to this port, with lines of the page's choice
    /// in it. However the page makes the request, `POST` or `Host:` comes before any of those
    /// lines.
    pub(crate) fn is_http(&self) -> bool {
        let matches_name = |arg: &Bytes, name: &[u8]| arg.eq_ignore_ascii_case(name);
        let first = self.args.first();
        first.is_some_and(|arg| matches_name(arg, b"post") || matches_name(arg, b"host:"))
    }
}

/// Malformed input, after which nothing more can be parsed on the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ProtocolError(pub(crate) String);

/// An incremental parser that extracts commands from the bytes received on a connection.
#[derive(Debug, Default)]
pub(crate) struct RespParser {
    pub(crate) buffer: BytesMut,
    /// The command that is being parsed.
    partial: ParsedCommand,
    stored_bytes: usize,
    /// The number of arguments of `partial` that have not been parsed yet.
    args_left: usize,
    /// For the argument that is being parsed: the number of bytes still to consume, including the
    /// CRLF, and whether the argument is stored or skipped.
    argument: Option<(usize, bool)>,
}

impl RespParser {
    /// Returns the memory of the input that has not been returned as a command.
    pub(crate) fn pending_bytes(&self) -> usize {
        self.buffer.len() + self.stored_bytes + size_of_val(self.partial.args.as_slice())
    }

    /// Returns the next command, or `None` if it has not been received completely.
    pub(crate) fn next_command(
        &mut self,
        limits: &ParseLimits,
    ) -> Result<Option<ParsedCommand>, ProtocolError> {
        loop {
            if self.args_left == 0 {
                match self.buffer.first() {
                    None => return Ok(None),
                    Some(b'*') => match self.parse_length(b'*')? {
                        None => return Ok(None),
                        Some(count) => self.start_array(count, limits)?,
                    },
                    Some(_) => match self.parse_inline()? {
                        None => return Ok(None),
                        Some(command) if command.args.is_empty() => {}
                        Some(command) => return Ok(Some(command)),
                    },
                }
            }
            while self.args_left > 0 {
                if !self.parse_argument(limits)? {
                    return Ok(None);
                }
            }
            if !self.partial.args.is_empty() {
                self.stored_bytes = 0;
                return Ok(Some(std::mem::take(&mut self.partial)));
            }
        }
    }

    fn start_array(&mut self, count: i64, limits: &ParseLimits) -> Result<(), ProtocolError> {
        // An empty array is ignored, as in Redis.
        let count = usize::try_from(count).unwrap_or(0);
        if count > limits.arguments {
            return Err(ProtocolError("invalid multibulk length".to_owned()));
        }
        self.args_left = count;
        Ok(())
    }

    /// Continues parsing the current argument, and returns whether it is complete.
    fn parse_argument(&mut self, limits: &ParseLimits) -> Result<bool, ProtocolError> {
        let (remaining, is_kept) = match self.argument {
            Some(state) => state,
            None => match self.parse_length(b'$')? {
                None => return Ok(false),
                Some(length) => self.check_length(length, limits)?,
            },
        };
        if is_kept {
            if self.buffer.len() < remaining {
                self.argument = Some((remaining, true));
                self.buffer.reserve(remaining - self.buffer.len());
                return Ok(false);
            }
            let mut argument = self.buffer.split_to(remaining);
            argument.truncate(remaining - 2);
            self.partial.args.push(argument.freeze());
        } else {
            let skipped = remaining.min(self.buffer.len());
            self.buffer.advance(skipped);
            if skipped < remaining {
                self.argument = Some((remaining - skipped, false));
                return Ok(false);
            }
            self.partial.args.push(Bytes::new());
        }
        self.argument = None;
        self.args_left -= 1;
        Ok(true)
    }

    /// Checks the declared length of an argument against the limits. Returns the number of bytes to
    /// consume, and whether the argument is stored or skipped.
    fn check_length(
        &mut self,
        length: i64,
        limits: &ParseLimits,
    ) -> Result<(usize, bool), ProtocolError> {
        let length = usize::try_from(length).ok();
        let length = length.filter(|length| *length <= limits.declared_bytes);
        let length = length.ok_or_else(|| ProtocolError("invalid bulk length".to_owned()))?;
        let bytes = self.stored_bytes.saturating_add(length);
        let is_kept = length <= limits.argument_bytes && bytes <= limits.command_bytes;
        if is_kept {
            self.stored_bytes = bytes;
        } else {
            self.partial.skipped_bytes = self.partial.skipped_bytes.max(length);
        }
        Ok((length + 2, is_kept))
    }

    /// Parses a line that consists of `prefix` and a number. Returns `None` if the line is
    /// incomplete.
    fn parse_length(&mut self, prefix: u8) -> Result<Option<i64>, ProtocolError> {
        let Some(first) = self.buffer.first() else {
            return Ok(None);
        };
        if *first != prefix {
            let (prefix, found) = (char::from(prefix), first.escape_ascii());
            return Err(ProtocolError(format!("expected '{prefix}', got '{found}'")));
        }
        let Some(line) = self.take_line(LENGTH_LINE_BYTES_MAX, "too big count string")? else {
            return Ok(None);
        };
        let number = std::str::from_utf8(line.get(1..).unwrap_or_default()).ok();
        let kind = if prefix == b'*' { "multibulk" } else { "bulk" };
        let number = number.and_then(|text| text.parse().ok());
        let number = number.ok_or_else(|| ProtocolError(format!("invalid {kind} length")))?;
        Ok(Some(number))
    }

    fn take_line(&mut self, limit: usize, too_long: &str) -> Result<Option<Bytes>, ProtocolError> {
        let within = self.buffer.get(..limit).unwrap_or(&self.buffer);
        let Some(end) = within.iter().position(|byte| *byte == b'\n') else {
            if self.buffer.len() < limit {
                return Ok(None);
            }
            return Err(ProtocolError(too_long.to_owned()));
        };
        let mut line = self.buffer.split_to(end + 1);
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        Ok(Some(line.freeze()))
    }

    fn parse_inline(&mut self) -> Result<Option<ParsedCommand>, ProtocolError> {
        let Some(line) = self.take_line(INLINE_BYTES_MAX, "too big inline request")? else {
            return Ok(None);
        };
        let args = inline_commands::split_args(&line);
        let args = args.ok_or_else(|| ProtocolError("unbalanced quotes in request".to_owned()))?;
        Ok(Some(ParsedCommand {
            args,
            skipped_bytes: 0,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: ParseLimits = ParseLimits {
        arguments: 4,
        declared_bytes: 100,
        argument_bytes: 8,
        command_bytes: 12,
    };

    fn args_of(command: &ParsedCommand) -> Vec<&[u8]> {
        command.args.iter().map(|arg| &arg[..]).collect()
    }

    /// Parses all commands in `text`, which is fed to the parser in pieces of `piece` bytes.
    fn parse_all(text: &[u8], piece: usize) -> Result<Vec<ParsedCommand>, ProtocolError> {
        let mut parser = RespParser::default();
        let mut commands = Vec::new();
        for piece in text.chunks(piece) {
            parser.buffer.extend_from_slice(piece);
            while let Some(command) = parser.next_command(&LIMITS)? {
                commands.push(command);
            }
        }
        Ok(commands)
    }

    #[test]
    fn commands_are_parsed_wherever_the_input_is_split() {
        let text = b"*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\n*0\r\n\r\nping\r\n*1\r\n$4\r\nPING\r\n";
        for piece in 1..text.len() {
            let commands = parse_all(text, piece).unwrap();
            let commands: Vec<_> = commands.iter().map(args_of).collect();
            let expected: [&[&[u8]]; 3] = [&[b"GET", b"\r\n"], &[b"ping"], &[b"PING"]];
            assert_eq!(commands, expected, "pieces of {piece}");
        }
    }

    #[test]
    fn http_is_detected_before_the_request_body() {
        let text = b"GET /a HTTP/1.1\r\nhost: localhost\r\n\r\nFLUSHALL\r\n";
        let commands = parse_all(text, 1000).unwrap();
        let http: Vec<bool> = commands.iter().map(ParsedCommand::is_http).collect();
        assert_eq!(http, [false, true, false]);
        assert!(parse_all(b"POST / HTTP/1.1\r\n", 9).unwrap()[0].is_http());
        assert!(!parse_all(b"GET post\r\n", 9).unwrap()[0].is_http());
    }

    #[test]
    fn oversized_argument_is_skipped_and_the_next_command_is_intact() {
        let long = [b"*2\r\n$3\r\nSET\r\n$20\r\n", &[b'x'; 20][..], b"\r\n"].concat();
        let all = "*3\r\n$7\r\n1234567\r\n$5\r\n12345\r\n$1\r\n1\r\n";
        let text = [&long, all.as_bytes(), b"PING\r\n"].concat();
        for piece in [1, 7, 1000] {
            let commands = parse_all(&text, piece).unwrap();
            assert_eq!(commands[0].skipped_bytes, 20);
            assert_eq!(args_of(&commands[0]), [&b"SET"[..], b""]);
            assert_eq!(commands[1].skipped_bytes, 1);
            assert_eq!(args_of(&commands[2]), [b"PING"]);
        }
    }

    #[test]
    fn malformed_input_is_rejected_before_memory_is_allocated() {
        let cases: [(&[u8], &str); 8] = [
            (b"*5\r\n", "invalid multibulk length"),
            (b"*x\r\n", "invalid multibulk length"),
            (b"*1\r\n$101\r\n", "invalid bulk length"),
            (b"*1\r\n$-1\r\n", "invalid bulk length"),
            (b"*1\r\n*1\r\n", "expected '$', got '*'"),
            (b"*1\r\n\x16\r\n", "expected '$', got '\\x16'"),
            (b"get 'a\r\n", "unbalanced quotes in request"),
            (&[b'*'; 64], "too big count string"),
        ];
        for (text, message) in cases {
            assert_eq!(
                parse_all(text, 1000),
                Err(ProtocolError(message.to_owned()))
            );
        }
    }
}
