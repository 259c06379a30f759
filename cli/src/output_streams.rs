//! Writes results to standard output and messages to standard error.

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

    /// Writes raw bytes to standard output and flushes it.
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

    /// Writes one line to standard output.
    pub(crate) fn line(&mut self, line: &str) -> io::Result<()> {
        self.bytes(format!("{line}\n").as_bytes())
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
        let line = format!("{line}\n");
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
