//! `kv txn`: runs a transaction over several keys, given as one JSON object or as a script with one
//! operation per line.
//!
//! `one_shot` handles the JSON form. `script` parses the lines of a script, `execute` runs them,
//! and `interactive` runs lines as they are entered. `output` prints the results.
//!
//! The client library handles conflicts by retrying the transaction. This module only reports the
//! outcome.

mod execute;
mod interactive;
mod one_shot;
mod output;
mod script;

use std::io::IsTerminal as _;

use tokio::io::AsyncReadExt as _;

use crate::app::App;
use crate::args::TxnArgs;
use crate::exit::{CommandResult, Failure};

/// Maximum size of the input text. It is far above the size of any transaction that a node accepts.
const TEXT_BYTES_MAX: u64 = 16 << 20;

pub(crate) async fn run(app: &mut App<'_>, args: TxnArgs) -> CommandResult {
    let from_stdin = args
        .file
        .as_ref()
        .is_none_or(|file| file.as_os_str() == "-");
    if args.interactive && !from_stdin {
        app.out
            .hint("warning: --interactive has no effect with a file; omit it");
    }
    if args.read_only && (args.max_operations.is_some() || args.max_duration.is_some()) {
        app.out
            .hint("note: --max-operations and --max-duration have no effect with --read-only");
    }

    if from_stdin && (args.interactive || std::io::stdin().is_terminal()) {
        if args.op_id.is_some() {
            return Err(Failure::usage(
                "--op-id does not apply to lines typed at a terminal: pass the transaction in a file or through a pipe",
            ));
        }
        return interactive::run(app, &args).await;
    }
    let text = match &args.file {
        Some(file) if !from_stdin => {
            let name = file.display().to_string();
            let opened = tokio::fs::File::open(file).await;
            read_text(opened.map_err(|error| read_error(&name, &error))?, &name).await?
        }
        Some(_) | None => read_text(tokio::io::stdin(), "standard input").await?,
    };
    if text.trim_start().starts_with('{') {
        one_shot::run(app, &args, &text).await
    } else {
        execute::run(app, &args, &text).await
    }
}

async fn read_text(
    reader: impl tokio::io::AsyncRead + Unpin,
    name: &str,
) -> Result<String, Failure> {
    let mut text = String::new();
    let mut bounded = reader.take(TEXT_BYTES_MAX + 1);
    let reading = bounded.read_to_string(&mut text).await;
    let read = reading.map_err(|error| read_error(name, &error))?;
    if u64::try_from(read).is_ok_and(|read| read > TEXT_BYTES_MAX) {
        return Err(Failure::usage(format!(
            "the transaction in {name} is too large: the limit is {TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(text)
}

fn read_error(name: &str, error: &std::io::Error) -> Failure {
    Failure::other(format!("cannot read the transaction from {name}: {error}"))
}
