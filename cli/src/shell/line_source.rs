//! Reads the input lines of `kv shell` from a terminal, standard input or a script file.

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;

use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines, Stdin};
use tokio::sync::mpsc;

use crate::exit::Failure;

/// Maximum size of a script file.
const SCRIPT_BYTES_MAX: u64 = 16 << 20;

/// The source of the shell's input lines.
pub(crate) enum LineSource {
    /// A user types the lines at a terminal.
    Terminal(TerminalReader),
    /// The lines are piped to standard input.
    Stdin(Lines<BufReader<Stdin>>),
    /// The lines of a script file, which was read completely when it was opened.
    Script(std::vec::IntoIter<String>),
}

impl LineSource {
    /// Opens `script` if there is one, and otherwise the terminal or standard input.
    pub(crate) fn open(script: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = script else {
            let is_terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
            return Ok(if is_terminal {
                Self::Terminal(TerminalReader::open()?)
            } else {
                Self::Stdin(BufReader::new(tokio::io::stdin()).lines())
            });
        };
        let read_failure =
            |error| Failure::other(format!("cannot read script {}: {error}", path.display()));
        if std::fs::metadata(path).map_err(read_failure)?.len() > SCRIPT_BYTES_MAX {
            return Err(Failure::usage(format!(
                "script {} is too large: the limit is {SCRIPT_BYTES_MAX} bytes",
                path.display()
            )));
        }
        let text = std::fs::read_to_string(path).map_err(read_failure)?;
        let lines: Vec<_> = text.lines().map(str::to_owned).collect();
        Ok(Self::Script(lines.into_iter()))
    }

    pub(crate) fn is_terminal(&self) -> bool {
        matches!(self, Self::Terminal(_))
    }

    pub(super) fn is_stdin(&self) -> bool {
        matches!(self, Self::Stdin(_))
    }

    pub(super) fn is_script(&self) -> bool {
        matches!(self, Self::Script(_))
    }

    /// Discards the pasted lines that have not run yet.
    pub(super) fn discard_pasted(&mut self) {
        match self {
            Self::Terminal(terminal) => terminal.pasted.clear(),
            Self::Stdin(_) | Self::Script(_) => {}
        }
    }

    /// Returns the next line, or `None` at the end of the input.
    pub(crate) async fn next(&mut self, prompt: &str) -> Result<Option<String>, Failure> {
        match self {
            Self::Terminal(terminal) => Ok(terminal.next(prompt).await),
            Self::Stdin(lines) => lines
                .next_line()
                .await
                .map_err(|error| Failure::other(format!("cannot read standard input: {error}"))),
            Self::Script(lines) => Ok(lines.next()),
        }
    }
}

/// A line editor that runs on its own thread, because reading from a terminal blocks.
///
/// The editor preserves type-ahead from one line to the next, through rustyline's `buffer-redux`
/// feature.
pub(crate) struct TerminalReader {
    prompts: std::sync::mpsc::Sender<String>,
    lines: mpsc::Receiver<Option<String>>,
    /// The lines of a multi-line paste that have not run yet.
    pasted: VecDeque<String>,
}

impl TerminalReader {
    fn open() -> Result<Self, Failure> {
        let mut editor = DefaultEditor::new()
            .map_err(|error| Failure::other(format!("cannot open the terminal: {error}")))?;
        let (prompts, prompt_receiver) = std::sync::mpsc::channel::<String>();
        let (line_sender, lines) = mpsc::channel(1);
        std::thread::spawn(move || {
            for prompt in prompt_receiver {
                let line = read_line(&mut editor, &prompt);
                let is_eof = line.is_none();
                if line_sender.blocking_send(line).is_err() || is_eof {
                    return;
                }
            }
        });
        Ok(Self {
            prompts,
            lines,
            pasted: VecDeque::new(),
        })
    }

    async fn next(&mut self, prompt: &str) -> Option<String> {
        if let Some(line) = self.pasted.pop_front() {
            // Echo the line as if it had just been typed, so that its output follows it. A write
            // error only means that the terminal is closed.
            drop(writeln!(io::stdout(), "{prompt}{line}"));
            return Some(line);
        }
        self.prompts.send(prompt.to_owned()).ok()?;
        let input = self.lines.recv().await.flatten()?;
        let mut lines = split_lines(&input);
        let first = lines.pop_front();
        self.pasted = lines;
        Some(first.unwrap_or_default())
    }
}

/// Splits the editor's input into lines. The editor returns a multi-line paste as one string, but
/// each line is a separate command.
fn split_lines(input: &str) -> VecDeque<String> {
    input.lines().map(str::to_owned).collect()
}

/// Reads one input from the editor, or returns `None` at the end of the input. Ctrl-C discards the
/// line instead of exiting the shell.
fn read_line(editor: &mut DefaultEditor, prompt: &str) -> Option<String> {
    match editor.readline(prompt) {
        Ok(line) => {
            for line in split_lines(&line) {
                // A failure to extend the history is harmless.
                drop(editor.add_history_entry(&line));
            }
            Some(line)
        }
        Err(ReadlineError::Interrupted) => Some(String::new()),
        Err(_eof) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pasted_line_is_a_separate_command() {
        assert_eq!(
            split_lines("use eu-west\nput a 1\r\n"),
            ["use eu-west", "put a 1"]
        );
        assert_eq!(split_lines("put a 'it is'"), ["put a 'it is'"]);
        assert!(split_lines("").is_empty());
    }
}
