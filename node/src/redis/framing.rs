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

use super::inline;

/// The maximum size of a line that contains a length. It is larger than any valid number needs.
const LENGTH_LINE_BYTES_MAX: usize = 64;

/// The maximum size of an inline command.
const INLINE_BYTES_MAX: usize = 64 << 10;

/// The size limits for one command.
#[derive(Clone, Copy, Debug)]
pub(super) struct Bounds {
    /// The maximum number of arguments. Exceeding it closes the connection.
    pub(super) arguments: usize,
    /// The maximum declared length of an argument. Exceeding it closes the connection.
    pub(super) announced_bytes: usize,
    /// The maximum size of a stored argument. A longer argument is skipped, and its command is
    /// rejected.
    pub(super) argument_bytes: usize,
    /// Like `argument_bytes`, but for the total size of all arguments.
    pub(super) command_bytes: usize,
}

/// A parsed command: its name, followed by its arguments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Command {
    pub(super) words: Vec<Bytes>,
    /// The size of the largest argument that was skipped because of a limit, or 0 if none was
    /// skipped.
    pub(super) passed_over: usize,
}

impl Command {
    /// Returns whether this command is really a line of an HTTP request.
    ///
    /// A web page can make a browser send a request to this port, with lines of the page's choice
    /// in it. However the page makes the request, `POST` or `Host:` comes before any of those
    /// lines.
    pub(super) fn is_http(&self) -> bool {
        let is = |word: &Bytes, name: &[u8]| word.eq_ignore_ascii_case(name);
        let first = self.words.first();
        first.is_some_and(|word| is(word, b"post") || is(word, b"host:"))
    }
}

/// Malformed input, after which nothing more can be parsed on the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Broken(pub(super) String);

/// An incremental parser that extracts commands from the bytes received on a connection.
#[derive(Debug, Default)]
pub(super) struct Reader {
    pub(super) buffer: BytesMut,
    /// The command that is being parsed.
    begun: Command,
    bytes: usize,
    /// The number of arguments of `partial` that have not been parsed yet.
    missing: usize,
    /// For the argument that is being parsed: the number of bytes still to consume, including the
    /// CRLF, and whether the argument is stored or skipped.
    argument: Option<(usize, bool)>,
}

impl Reader {
    /// Returns the next command, or `None` if it has not been received completely.
    pub(super) fn next(&mut self, bounds: &Bounds) -> Result<Option<Command>, Broken> {
        loop {
            if self.missing == 0 {
                match self.buffer.first() {
                    None => return Ok(None),
                    Some(b'*') => match self.length(b'*')? {
                        None => return Ok(None),
                        Some(count) => self.begin(count, bounds)?,
                    },
                    Some(_) => match self.inline()? {
                        None => return Ok(None),
                        Some(command) if command.words.is_empty() => {}
                        Some(command) => return Ok(Some(command)),
                    },
                }
            }
            while self.missing > 0 {
                if !self.argument(bounds)? {
                    return Ok(None);
                }
            }
            if !self.begun.words.is_empty() {
                self.bytes = 0;
                return Ok(Some(std::mem::take(&mut self.begun)));
            }
        }
    }

    fn begin(&mut self, count: i64, bounds: &Bounds) -> Result<(), Broken> {
        // An empty array is ignored, as in Redis.
        let count = usize::try_from(count).unwrap_or(0);
        if count > bounds.arguments {
            return Err(Broken("invalid multibulk length".to_owned()));
        }
        self.missing = count;
        Ok(())
    }

    /// Continues parsing the current argument, and returns whether it is complete.
    fn argument(&mut self, bounds: &Bounds) -> Result<bool, Broken> {
        let (left, is_kept) = match self.argument {
            Some(begun) => begun,
            None => match self.length(b'$')? {
                None => return Ok(false),
                Some(length) => self.judge(length, bounds)?,
            },
        };
        if is_kept {
            if self.buffer.len() < left {
                self.argument = Some((left, true));
                self.buffer.reserve(left - self.buffer.len());
                return Ok(false);
            }
            let mut argument = self.buffer.split_to(left);
            argument.truncate(left - 2);
            self.begun.words.push(argument.freeze());
        } else {
            let passed = left.min(self.buffer.len());
            self.buffer.advance(passed);
            if passed < left {
                self.argument = Some((left - passed, false));
                return Ok(false);
            }
            self.begun.words.push(Bytes::new());
        }
        self.argument = None;
        self.missing -= 1;
        Ok(true)
    }

    /// Checks the declared length of an argument against the limits. Returns the number of bytes to
    /// consume, and whether the argument is stored or skipped.
    fn judge(&mut self, length: i64, bounds: &Bounds) -> Result<(usize, bool), Broken> {
        let length = usize::try_from(length).ok();
        let length = length.filter(|length| *length <= bounds.announced_bytes);
        let length = length.ok_or_else(|| Broken("invalid bulk length".to_owned()))?;
        let bytes = self.bytes.saturating_add(length);
        let is_kept = length <= bounds.argument_bytes && bytes <= bounds.command_bytes;
        if is_kept {
            self.bytes = bytes;
        } else {
            self.begun.passed_over = self.begun.passed_over.max(length);
        }
        Ok((length + 2, is_kept))
    }

    /// Parses a line that consists of `prefix` and a number. Returns `None` if the line is
    /// incomplete.
    fn length(&mut self, mark: u8) -> Result<Option<i64>, Broken> {
        let Some(first) = self.buffer.first() else {
            return Ok(None);
        };
        if *first != mark {
            let (mark, found) = (char::from(mark), first.escape_ascii());
            return Err(Broken(format!("expected '{mark}', got '{found}'")));
        }
        let Some(line) = self.line(LENGTH_LINE_BYTES_MAX, "too big count string")? else {
            return Ok(None);
        };
        let number = std::str::from_utf8(line.get(1..).unwrap_or_default()).ok();
        let what = if mark == b'*' { "multibulk" } else { "bulk" };
        let number = number.and_then(|text| text.parse().ok());
        let number = number.ok_or_else(|| Broken(format!("invalid {what} length")))?;
        Ok(Some(number))
    }

    fn line(&mut self, limit: usize, too_long: &str) -> Result<Option<Bytes>, Broken> {
        let within = self.buffer.get(..limit).unwrap_or(&self.buffer);
        let Some(end) = within.iter().position(|byte| *byte == b'\n') else {
            if self.buffer.len() < limit {
                return Ok(None);
            }
            return Err(Broken(too_long.to_owned()));
        };
        let mut line = self.buffer.split_to(end + 1);
        line.truncate(end);
        if line.last() == Some(&b'\r') {
            line.truncate(end - 1);
        }
        Ok(Some(line.freeze()))
    }

    fn inline(&mut self) -> Result<Option<Command>, Broken> {
        let Some(line) = self.line(INLINE_BYTES_MAX, "too big inline request")? else {
            return Ok(None);
        };
        let words = inline::words(&line);
        let words = words.ok_or_else(|| Broken("unbalanced quotes in request".to_owned()))?;
        Ok(Some(Command {
            words,
            passed_over: 0,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS: Bounds = Bounds {
        arguments: 4,
        announced_bytes: 100,
        argument_bytes: 8,
        command_bytes: 12,
    };

    fn words(command: &Command) -> Vec<&[u8]> {
        command.words.iter().map(|word| &word[..]).collect()
    }

    /// Parses all commands in `text`, which is fed to the parser in pieces of `piece` bytes.
    fn read(text: &[u8], piece: usize) -> Result<Vec<Command>, Broken> {
        let mut reader = Reader::default();
        let mut commands = Vec::new();
        for piece in text.chunks(piece) {
            reader.buffer.extend_from_slice(piece);
            while let Some(command) = reader.next(&BOUNDS)? {
                commands.push(command);
            }
        }
        Ok(commands)
    }

    #[test]
    fn commands_are_read_however_they_are_cut() {
        let text = b"*2\r\n$3\r\nGET\r\n$2\r\n\r\n\r\n*0\r\n\r\nping\r\n*1\r\n$4\r\nPING\r\n";
        for piece in 1..text.len() {
            let commands = read(text, piece).unwrap();
            let commands: Vec<_> = commands.iter().map(words).collect();
            let expected: [&[&[u8]]; 3] = [&[b"GET", b"\r\n"], &[b"ping"], &[b"PING"]];
            assert_eq!(commands, expected, "pieces of {piece}");
        }
    }

    #[test]
    fn http_is_told_before_what_a_page_has_written() {
        let text = b"GET /a HTTP/1.1\r\nhost: localhost\r\n\r\nFLUSHALL\r\n";
        let commands = read(text, 1000).unwrap();
        let http: Vec<bool> = commands.iter().map(Command::is_http).collect();
        assert_eq!(http, [false, true, false]);
        assert!(read(b"POST / HTTP/1.1\r\n", 9).unwrap()[0].is_http());
        assert!(!read(b"GET post\r\n", 9).unwrap()[0].is_http());
    }

    #[test]
    fn an_argument_past_its_limit_is_passed_over_and_the_next_command_is_whole() {
        let long = [b"*2\r\n$3\r\nSET\r\n$20\r\n", &[b'x'; 20][..], b"\r\n"].concat();
        let all = "*3\r\n$7\r\n1234567\r\n$5\r\n12345\r\n$1\r\n1\r\n";
        let text = [&long, all.as_bytes(), b"PING\r\n"].concat();
        for piece in [1, 7, 1000] {
            let commands = read(&text, piece).unwrap();
            assert_eq!(commands[0].passed_over, 20);
            assert_eq!(words(&commands[0]), [&b"SET"[..], b""]);
            assert_eq!(commands[1].passed_over, 1);
            assert_eq!(words(&commands[2]), [b"PING"]);
        }
    }

    #[test]
    fn what_is_no_command_ends_the_connection_before_memory_is_taken() {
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
        for (text, why) in cases {
            assert_eq!(read(text, 1000), Err(Broken(why.to_owned())));
        }
    }
}
