//! Writes results to standard output and messages to standard error.
//!
//! Keys, values and names can contain sequences that control a terminal, so all text for one is escaped here.

use std::borrow::Cow;
use std::io::{self, IsTerminal as _, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::exit::Failure;
use crate::json;

/// Maximum number of bytes of a command's output that `kv shell` captures, so that a later `expect`
/// command can check it.
const CAPTURED_BYTES_MAX: usize = 4 << 20;

/// A shared buffer that holds a copy of the output, so that it can be inspected later.
#[derive(Clone, Debug, Default)]
pub(crate) struct CapturedOutput(Arc<Mutex<Vec<u8>>>);

impl CapturedOutput {
    pub(crate) fn clear(&self) {
        self.0.lock().clear();
    }

    pub(crate) fn text(&self) -> String {
        let captured = self.0.lock();
        String::from_utf8_lossy(&captured).into_owned()
    }

    fn append(&self, bytes: &[u8]) {
        let mut captured = self.0.lock();
        let capacity_left = CAPTURED_BYTES_MAX.saturating_sub(captured.len());
        captured.extend(bytes.iter().take(capacity_left));
    }
}

/// The output streams of a command: standard output and standard error, or substitutes in tests.
pub(crate) struct OutputStreams {
    pub(crate) json: bool,
    /// Whether standard output is a terminal, so that a person rather than a script reads the
    /// results.
    pub(crate) is_terminal: bool,
    results: Box<dyn Write + Send>,
    messages: Box<dyn Write + Send>,
    captured: Option<CapturedOutput>,
    /// Whether a progress indicator may be drawn on standard error.
    pub(crate) progress: bool,
}

impl OutputStreams {
    /// Returns streams that write to the standard output and standard error of the process.
    pub(crate) fn standard(json: bool) -> Self {
        Self {
            json,
            is_terminal: io::stdout().is_terminal(),
            results: Box::new(io::BufWriter::new(io::stdout())),
            messages: Box::new(io::stderr()),
            captured: None,
            progress: io::stderr().is_terminal() && !json,
        }
    }

    /// Returns streams that write to standard output and standard error, and also copy the output
    /// to `captured`.
    pub(crate) fn capturing(json: bool, captured: CapturedOutput) -> Self {
        Self {
            captured: Some(captured),
            ..Self::standard(json)
        }
    }

    /// Returns streams that write only to `captured`.
    #[cfg(test)]
    pub(crate) fn capture_only(json: bool, captured: CapturedOutput) -> Self {
        Self {
            json,
            is_terminal: false,
            results: Box::new(io::sink()),
            messages: Box::new(io::sink()),
            captured: Some(captured),
            progress: false,
        }
    }

    /// Writes raw data to standard output, unescaped, and flushes it.
    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        if let Some(captured) = &self.captured {
            captured.append(bytes);
        }
        let written = self.results.write_all(bytes);
        let written = written.and_then(|()| self.results.flush());
        written.map_err(|error| {
            io::Error::new(
                error.kind(),
                format!("cannot write to standard output: {error}"),
            )
        })
    }

    /// Writes text to standard output. It is unchanged in a pipe or a file.
    pub(crate) fn text(&mut self, text: &str) -> io::Result<()> {
        if self.is_terminal {
            self.bytes(escape_controls(text, self.json).as_bytes())
        } else {
            self.bytes(text.as_bytes())
        }
    }

    /// Writes one line to standard output.
    pub(crate) fn line(&mut self, line: &str) -> io::Result<()> {
        self.text(&format!("{line}\n"))
    }

    /// Writes a result, followed by `details` only if standard output is a terminal. `$(kv …)`
    /// therefore yields just the result.
    pub(crate) fn result(&mut self, result: &str, details: &str) -> io::Result<()> {
        if self.is_terminal {
            return self.line(&format!("{result}{details}"));
        }
        self.line(result)?;
        if let Some(captured) = &self.captured {
            captured.append(details.as_bytes());
        }
        Ok(())
    }

    /// Writes one JSON object as a line to standard output.
    pub(crate) fn object(&mut self, object: &Value) -> io::Result<()> {
        self.line(&object.to_string())
    }

    /// Writes a line to standard error. Write errors are ignored, because the stream may have no
    /// reader.
    pub(crate) fn note(&mut self, line: &str) {
        let line = format!("{}\n", escape_controls(line, self.json));
        if let Some(captured) = &self.captured {
            captured.append(line.as_bytes());
        }
        drop(self.messages.write_all(line.as_bytes()));
        drop(self.messages.flush());
    }

    /// Writes a line to standard error. If the output is JSON, a warning (a line that starts with `warning: `
    /// or `note: `) is written as an object, and any other line is omitted.
    pub(crate) fn hint(&mut self, line: &str) {
        if !self.json {
            self.note(line);
        } else if let Some(message) = line
            .strip_prefix("warning: ")
            .or_else(|| line.strip_prefix("note: "))
        {
            self.note(&serde_json::json!({"warning": {"message": message}}).to_string());
        }
    }

    /// Reports a failure on standard error, as JSON or as text.
    pub(crate) fn failure(&mut self, failure: &Failure) {
        if self.json {
            if let Some(object) = json::failure(failure) {
                self.note(&object.to_string());
            }
        } else if let Some(line) = crate::human_format::failure(failure) {
            self.note(&line);
        }
    }
}

/// Escapes the characters that control a terminal or reorder its text, other than tabs and line breaks.
pub(crate) fn escape_controls(text: &str, is_json: bool) -> Cow<'_, str> {
    let is_unsafe = |character: char| {
        (character.is_control() && !matches!(character, '\n' | '\t'))
            || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    if !text.contains(is_unsafe) {
        return text.into();
    }

    let text = text.replace("\r\n", "\n");
    let escape = |character: char| match character {
        _ if !is_unsafe(character) => character.to_string(),
        _ if is_json => format!("\\u{:04x}", u32::from(character)),
        _ => character.escape_default().to_string(),
    };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOSTILE: &str = "é\t\x1b[2J\r\u{9b}\u{202e}";

    fn written(is_terminal: bool, write: impl FnOnce(&mut OutputStreams)) -> String {
        let captured = CapturedOutput::default();
        let mut out = OutputStreams::capture_only(false, captured.clone());
        out.is_terminal = is_terminal;
        write(&mut out);
        captured.text()
    }

    #[test]
    fn results_and_messages_cannot_control_a_terminal() {
        let escaped = "é\t\\u{1b}[2J\\r\\u{9b}\\u{202e}\n";
        assert_eq!(written(true, |out| out.line(HOSTILE).unwrap()), escaped);
        assert_eq!(written(false, |out| out.note(HOSTILE)), escaped);
    }

    #[test]
    fn piped_and_raw_data_is_unchanged() {
        assert_eq!(written(false, |out| out.text(HOSTILE).unwrap()), HOSTILE);
        assert_eq!(
            written(true, |out| out.bytes(HOSTILE.as_bytes()).unwrap()),
            HOSTILE
        );
    }

    #[test]
    fn escaped_json_has_the_same_meaning() {
        let json = Value::from(HOSTILE).to_string();
        let escaped = escape_controls(&json, true);
        assert!(!escaped.contains('\u{9b}'));
        assert_eq!(serde_json::from_str::<Value>(&escaped).unwrap(), HOSTILE);
    }
}
