//! Offers alternative parse options for an import file that was rejected.
//!
//! Each set of options that accepts the file (a proposal) is printed with the first records that it
//! yields and the command that selects it. A user at a terminal can choose one with a single key
//! press.

use clap::Parser as _;
use console::{Key, Term};
use serde_json::Value;

use super::import_preview;
use super::source::{
    ImportSource, OptionProposal, RejectedImportSource, SourceOptions, shell_quote,
};
use crate::app::App;
use crate::args::{Cli, ClusterCommand, Command, ImportArgs};
use crate::commands::confirm::is_interactive;
use crate::exit::Failure;
use crate::json;

/// Opens the import file, and returns it together with the arguments that were used to parse it.
///
/// If the file cannot be parsed, prints the alternative parse options that would accept it. In an
/// interactive session the user can choose one alternative, and the returned arguments then include
/// its options.
pub(super) async fn open_source(
    app: &mut App<'_>,
    args: ImportArgs,
) -> Result<(ImportSource, ImportArgs), Failure> {
    let rejected = match ImportSource::open(&args.file, SourceOptions::from_args(&args)).await {
        Ok(source) => return Ok((source, args)),
        Err(rejected) => rejected,
    };
    let line = app.command_line.clone();
    let resolve_options = move |options: &[String]| {
        Some(SourceOptions::from_args(&parse_import_args(
            &line, options,
        )?))
    };
    let (failure, proposals) =
        RejectedImportSource::with_proposals(rejected, resolve_options).await;
    if proposals.is_empty() {
        return Err(failure);
    }
    print_proposals(app, &failure, &proposals);
    let should_prompt = !args.preview && !app.out.json && !app.is_scripted && is_interactive();
    let chosen = if should_prompt {
        prompt_for_proposal(app, proposals).await
    } else {
        None
    };
    let chosen = chosen.and_then(|proposal| {
        Some((
            proposal.source,
            parse_import_args(&app.command_line, &proposal.options)?,
        ))
    });
    chosen.ok_or_else(|| Failure::Reported(failure.code()))
}

/// Returns the original command line with `options` added at the end, or before `--` if it is
/// present.
fn insert_options(line: &[String], options: &[String]) -> Vec<String> {
    let end = line.iter().position(|word| word == "--");
    let (before, after) = line.split_at(end.unwrap_or(line.len()));
    [before, options, after].concat()
}

fn parse_import_args(line: &[String], options: &[String]) -> Option<ImportArgs> {
    let words = std::iter::once("kv".to_owned()).chain(insert_options(line, options));
    let Command::OnCluster(command) = Cli::try_parse_from(words).ok()?.command else {
        return None;
    };
    if let ClusterCommand::Import(args) = *command {
        return Some(*args);
    }
    None
}

fn format_command(app: &App<'_>, proposal: &OptionProposal) -> String {
    let mut words = insert_options(&app.command_line, &proposal.options);
    words.retain(|word| word != "--preview");
    let program = (!app.is_in_shell).then_some("kv");
    let words: Vec<_> = program
        .map(str::to_owned)
        .into_iter()
        .chain(words.iter().map(|word| shell_quote(word)))
        .collect();
    words.join(" ")
}

fn print_proposals(app: &mut App<'_>, failure: &Failure, proposals: &[OptionProposal]) {
    if app.out.json {
        let object = |one: &OptionProposal| {
            let mut object = import_preview::to_json(&one.source);
            object.insert("command".to_owned(), format_command(app, one).into());
            object.insert("caveats".to_owned(), one.caveats.clone().into());
            Value::Object(object)
        };
        let mut error_json = json::failure(failure).unwrap_or_default();
        if let Some(error_json) = error_json.as_object_mut() {
            error_json.insert(
                "proposals".to_owned(),
                proposals.iter().map(object).collect(),
            );
        }
        return app.out.note(&error_json.to_string());
    }
    app.out.failure(failure);
    app.out
        .note("Nothing was imported. To import the file, run one of these commands:");
    for (number, proposal) in (1..).zip(proposals) {
        let command = format_command(app, proposal);
        app.out.note(&format!("\n{number}) {command}"));
        for line in import_preview::short_preview(&proposal.source.findings) {
            app.out.note(&line);
        }
        for caveat in &proposal.caveats {
            app.out.note(&format!("  {caveat}"));
        }
    }
}

async fn prompt_for_proposal(
    app: &mut App<'_>,
    proposals: Vec<OptionProposal>,
) -> Option<OptionProposal> {
    app.out
        .note("\nTo run one of these commands, type its number. Any other key cancels.");
    let pressed = tokio::task::spawn_blocking(|| Term::stderr().read_key_raw());
    let Key::Char(digit) = pressed.await.ok()?.ok()? else {
        return None;
    };
    let mut numbered = (1..).zip(proposals);
    numbered.find_map(|(number, proposal)| (digit.to_digit(10) == Some(number)).then_some(proposal))
}
