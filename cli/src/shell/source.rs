//! Where the lines of a shell come from: a terminal, standard input, or a script.

use std::collections::VecDeque;
use std::io::{self, IsTerminal as _, Write as _};
use std::path::Path;

use rustyline::DefaultEditor;
use rustyline::error::ReadlineError;
use tokio::io::{AsyncBufReadExt as _, BufReader, Lines, Stdin};
use tokio::sync::mpsc;

use crate::exit::Failure;

/// Longest script.
const SCRIPT_BYTES_MAX: u64 = 16 << 20;

/// Lines of a shell.
pub(crate) enum Source {
    /// Somebody types.
    Terminal(Terminal),
    /// A pipe.
    Input(Lines<BufReader<Stdin>>),
    /// A file, read whole.
    Script(std::vec::IntoIter<String>),
}

impl Source {
    /// The script if there is one, else standard input.
    pub(crate) fn open(script: Option<&Path>) -> Result<Self, Failure> {
        let Some(path) = script else {
            let terminal = io::stdin().is_terminal() && io::stdout().is_terminal();
            return Ok(if terminal {
                Self::Terminal(Terminal::open()?)
            } else {
                Self::Input(BufReader::new(tokio::io::stdin()).lines())
            });
        };
        let failed =
            |error| Failure::other(format!("cannot read script {}: {error}", path.display()));
        if std::fs::metadata(path).map_err(failed)?.len() > SCRIPT_BYTES_MAX {
            return Err(Failure::usage(format!(
                "script {} is too large: the limit is {SCRIPT_BYTES_MAX} bytes",
                path.display()
            )));
        }
        let text = std::fs::read_to_string(path).map_err(failed)?;
        let lines: Vec<_> = text.lines().map(str::to_owned).collect();
        Ok(Self::Script(lines.into_iter()))
    }

    pub(crate) fn is_terminal(&self) -> bool {
        matches!(self, Self::Terminal(_))
    }

    pub(super) fn is_input(&self) -> bool {
        matches!(self, Self::Input(_))
    }

    pub(super) fn is_script(&self) -> bool {
        matches!(self, Self::Script(_))
    }

    /// What was pasted and has not had its turn is not to have it.
    pub(super) fn drop_pasted(&mut self) {
        match self {
            Self::Terminal(terminal) => terminal.pasted.clear(),
            Self::Input(_) | Self::Script(_) => {}
        }
    }

    /// The next line; `None` at the end.
    pub(crate) async fn next(&mut self, prompt: &str) -> Result<Option<String>, Failure> {
        match self {
            Self::Terminal(terminal) => Ok(terminal.next(prompt).await),
            Self::Input(lines) => lines
                .next_line()
                .await
                .map_err(|error| Failure::other(format!("cannot read standard input: {error}"))),
            Self::Script(lines) => Ok(lines.next()),
        }
    }
}

/// An editor in a thread of its own, since reading from a terminal blocks.
///
/// It keeps what is typed ahead from one line to the next (its feature `buffer-redux`).
pub(crate) struct Terminal {
    prompts: std::sync::mpsc::Sender<String>,
    lines: mpsc::Receiver<Option<String>>,
    /// Of what was pasted as one, the lines that have not had their turn.
    pasted: VecDeque<String>,
}

impl Terminal {
    fn open() -> Result<Self, Failure> {
        let mut editor = DefaultEditor::new()
            .map_err(|error| Failure::other(format!("cannot open the terminal: {error}")))?;
        let (prompts, asked) = std::sync::mpsc::channel::<String>();
        let (typed, lines) = mpsc::channel(1);
        std::thread::spawn(move || {
            for prompt in asked {
                let line = read(&mut editor, &prompt);
                let ended = line.is_none();
                if typed.blocking_send(line).is_err() || ended {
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
            // As if it had been typed now: what follows is the answer to it. Whoever does not see it has left.
            drop(writeln!(io::stdout(), "{prompt}{line}"));
            return Some(line);
        }
        self.prompts.send(prompt.to_owned()).ok()?;
        let typed = self.lines.recv().await.flatten()?;
        let mut lines = lines_of(&typed);
        let first = lines.pop_front();
        self.pasted = lines;
        Some(first.unwrap_or_default())
    }
}

/// The editor hands out as one what was pasted as one. Each line of it is a command.
fn lines_of(typed: &str) -> VecDeque<String> {
    typed.lines().map(str::to_owned).collect()
}

/// An interrupt gives up the line, not the shell.
fn read(editor: &mut DefaultEditor, prompt: &str) -> Option<String> {
    match editor.readline(prompt) {
        Ok(line) => {
            for line in lines_of(&line) {
                // A history that cannot grow is no reason to stop.
                drop(editor.add_history_entry(&line));
            }
            Some(line)
        }
        Err(ReadlineError::Interrupted) => Some(String::new()),
        Err(_ended) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_pasted_line_is_a_command_of_its_own() {
        assert_eq!(
            lines_of("use eu-west\nput a 1\r\n"),
            ["use eu-west", "put a 1"]
        );
        assert_eq!(lines_of("put a 'it is'"), ["put a 'it is'"]);
        assert!(lines_of("").is_empty());
    }
}
