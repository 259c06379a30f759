//! `kv`, the command-line client for Meridian.
//!
//! This crate adds argument parsing, settings, output formats and exit codes to
//! [`meridian_client`]. It implements the commands, import and export, the interactive shell and
//! the demo cluster. Routing, retries and conflict handling are left to the client library and the
//! servers.
//!
//! # Invariants
//!
//! * Results go to standard output, and everything else goes to standard error. With `--json`, both
//!   are JSON, one object per line.
//! * The exit code depends only on the outcome of the command (see `exit`), never on the text of a
//!   message.
//! * A missing key and a key in conflict are results with their own exit codes, not errors.
//!
//! # Layout
//!
//! `args` defines the command-line syntax, `exit` the outcomes and exit codes, and `app` the
//! context in which a command runs. `commands` executes the commands.

mod app;
mod args;
mod backup;
mod bandwidth;
mod certs;
mod command_line;
mod commands;
mod demo;
mod exit;
mod global_flags;
mod human_format;
mod json;
mod man_pages;
mod output_streams;
mod parse;
mod password;
mod profile;
mod settings;
mod shell;
mod transfer;

use std::ffi::OsString;
use std::process::ExitCode;

use crate::app::{App, ClientCache};
use crate::args::{Cli, ClusterCommand, Command};
use crate::exit::{CommandResult, CommandStatus, Failure};
use crate::output_streams::OutputStreams;
use crate::settings::ConnectionSettings;

/// Runs `kv` with `args`, whose first item is the program name, and returns the exit code.
pub fn main(args: impl IntoIterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.into_iter().collect();
    let words = args
        .iter()
        .skip(1)
        .map(|word| Some(word.to_str()?.to_owned()));
    let command_line = words.collect::<Option<_>>().unwrap_or_default();
    let cli = match command_line::parse(&args) {
        Ok(cli) => cli,
        Err(error) => return print_usage(&error),
    };
    let mut out = OutputStreams::standard(cli.global.json);
    let runtime = runtime_for(&cli.command).enable_all().build();
    let outcome = match runtime {
        Ok(runtime) => {
            let outcome = runtime.block_on(run(cli, command_line, &mut out));
            // Do not wait for the runtime's threads: one may still be blocked reading from the
            // terminal.
            runtime.shutdown_background();
            outcome
        }
        Err(error) => Err(Failure::other(format!(
            "cannot start the async runtime: {error}"
        ))),
    };
    let code = match &outcome {
        Ok(status) => status.code(),
        Err(failure) => {
            out.failure(failure);
            failure.code()
        }
    };
    ExitCode::from(code)
}

/// An import runs on the thread of its connections, which would otherwise be woken for every record.
fn runtime_for(command: &Command) -> tokio::runtime::Builder {
    if matches!(command, Command::OnCluster(command) if matches!(**command, ClusterCommand::Import(_)))
    {
        tokio::runtime::Builder::new_current_thread()
    } else {
        tokio::runtime::Builder::new_multi_thread()
    }
}

/// Prints a clap error and returns its exit code. Requests for help or the version succeed.
fn print_usage(error: &clap::Error) -> ExitCode {
    let printed = error.print();
    // A broken pipe is not a failure: the reader only needed the first lines of the help.
    let is_printed = match printed {
        Ok(()) => true,
        Err(error) => error.kind() == std::io::ErrorKind::BrokenPipe,
    };
    if error.use_stderr() || !is_printed {
        ExitCode::from(exit::USAGE)
    } else {
        ExitCode::SUCCESS
    }
}

async fn run(cli: Cli, command_line: Vec<String>, out: &mut OutputStreams) -> CommandResult {
    global_flags::check(&cli, out)?;

    let settings = || ConnectionSettings::from_process(&cli.global);
    match cli.command {
        Command::Profile(command) => profile::run(command, &cli.global, out),
        Command::Certs(command) => certs::run(command, out),
        Command::Completions(args) => print_completions(args.shell, out),
        Command::Manual { folder: dir } => man_pages::write(&dir),
        Command::Demo(args) => {
            let settings = ConnectionSettings::for_demo(&cli.global)?;
            Box::pin(demo::run(args, settings, out)).await
        }
        Command::Shell(args) => Box::pin(shell::run(args, &settings()?, out)).await,
        Command::OnCluster(command) => {
            let mut clients = ClientCache::default();
            let mut app = App::new(settings()?, &mut clients, out);
            app.command_line = command_line;
            Box::pin(commands::run(&mut app, *command)).await
        }
    }
}

fn print_completions(shell: clap_complete::Shell, out: &mut OutputStreams) -> CommandResult {
    let mut text = Vec::new();
    let mut command = <Cli as clap::CommandFactory>::command();
    clap_complete::generate(shell, &mut command, "kv", &mut text);
    out.bytes(&text)?;
    Ok(CommandStatus::Success)
}
