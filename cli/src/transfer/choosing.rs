//! Offers alternative ways to parse an import file that was rejected.
//!
//! Each proposal is printed with its first records and the command that selects it. A user at a
//! terminal can choose a proposal with one key press.

use std::borrow::Cow;

use clap::Parser as _;
use console::{Key, Term};
use serde_json::Value;

use super::preview;
use super::source::{Proposal, Refused, Source, Wanted};
use crate::app::App;
use crate::args::{Cli, ClusterCommand, Command, ImportArgs};
use crate::commands::ask::is_somebody_there;
use crate::exit::Failure;
use crate::json;

/// Opens the import file, and returns it together with the arguments that were used to parse it.
///
/// If the file is rejected, prints the proposals. In an interactive session the user can choose
/// one, and the returned arguments then include its options.
pub(super) async fn source(
    app: &mut App<'_>,
    args: ImportArgs,
) -> Result<(Source, ImportArgs), Failure> {
    let refused = match Source::open(&args.file, Wanted::of(&args)).await {
        Ok(source) => return Ok((source, args)),
        Err(refused) => refused,
    };
    let line = app.line.clone();
    let with = move |options: &[String]| Some(Wanted::of(&parsed(&line, options)?));
    let (failure, proposals) = Refused::with_proposals(refused, with).await;
    if proposals.is_empty() {
        return Err(failure);
    }
    show(app, &failure, &proposals);
    let is_asked = !args.preview && !app.out.json && !app.is_scripted && is_somebody_there();
    let chosen = if is_asked {
        choose(app, proposals).await
    } else {
        None
    };
    let chosen = chosen.and_then(|one| Some((one.source, parsed(&app.line, &one.options)?)));
    chosen.ok_or_else(|| Failure::Said(failure.code()))
}

/// Returns the original command line with `options` added at the end, or before `--` if it is
/// present.
fn words(line: &[String], options: &[String]) -> Vec<String> {
    let end = line.iter().position(|word| word == "--");
    let (before, behind) = line.split_at(end.unwrap_or(line.len()));
    [before, options, behind].concat()
}

fn parsed(line: &[String], options: &[String]) -> Option<ImportArgs> {
    let words = std::iter::once("kv".to_owned()).chain(words(line, options));
    let Command::OnCluster(command) = Cli::try_parse_from(words).ok()?.command else {
        return None;
    };
    if let ClusterCommand::Import(args) = *command {
        return Some(args);
    }
    None
}

fn command(app: &App<'_>, proposal: &Proposal) -> String {
    let mut words = words(&app.line, &proposal.options);
    words.retain(|word| word != "--preview");
    let quoted = |word: &String| shlex::try_quote(word).map_or(word.clone(), Cow::into_owned);
    let program = (!app.is_in_shell).then(|| "kv".to_owned());
    let words: Vec<_> = program
        .into_iter()
        .chain(words.iter().map(quoted))
        .collect();
    words.join(" ")
}

fn show(app: &mut App<'_>, failure: &Failure, proposals: &[Proposal]) {
    if app.out.json {
        let object = |one: &Proposal| {
            let mut object = preview::summary(&one.source);
            object.insert("command".to_owned(), command(app, one).into());
            Value::Object(object)
        };
        let mut told = json::failure(failure).unwrap_or_default();
        if let Some(told) = told.as_object_mut() {
            told.insert(
                "proposals".to_owned(),
                proposals.iter().map(object).collect(),
            );
        }
        return app.out.note(&told.to_string());
    }
    app.out.failure(failure);
    app.out
        .note("Nothing was imported. To import the file, run one of these commands:");
    for (number, proposal) in (1..).zip(proposals) {
        let command = command(app, proposal);
        app.out.note(&format!("\n{number}) {command}"));
        for line in preview::glimpse(&proposal.source.findings) {
            app.out.note(&line);
        }
    }
}

async fn choose(app: &mut App<'_>, proposals: Vec<Proposal>) -> Option<Proposal> {
    app.out
        .note("\nTo run one of these commands, type its number. Any other key cancels.");
    let pressed = tokio::task::spawn_blocking(|| Term::stderr().read_key_raw());
    let Key::Char(digit) = pressed.await.ok()?.ok()? else {
        return None;
    };
    let mut numbered = (1..).zip(proposals);
    numbered.find_map(|(number, one)| (digit.to_digit(10) == Some(number)).then_some(one))
}
