//! Renders `-h` from the first sentences of the texts of `--help`.

use clap::builder::StyledStr;
use clap::{Arg, Command};

use crate::args::command_sections;

/// The default size of a terminal, less one line for the prompt.
pub(super) const COLUMNS: usize = 80;
pub(super) const LINES: usize = 23;

/// An argument, a subcommand or a section of commands.
struct HelpRow {
    name: String,
    syntax: String,
    description: String,
}

/// Returns the help of a built command. The last rows are listed only by name if it is too long otherwise.
pub(super) fn render(command: &Command) -> String {
    let usage = command.clone().render_usage().to_string();
    let head = format!(
        "{}\n{}\n",
        wrap("", &first_sentence(command.get_about())),
        wrap("", &usage)
    );
    let name = command.get_bin_name().unwrap_or("kv");
    let foot = wrap(
        "",
        &format!(
            "Global options include -k KEYSPACE, --zone, --endpoints and --json. For all options and details, run `{name} --help`."
        ),
    );

    let rows = rows(command);
    let page = |described: usize| {
        let (described, named) = rows.split_at(described);
        format!("{head}{}{foot}", table(described, named))
    };
    let mut pages = (1..=rows.len()).rev().map(page);
    pages
        .find(|page| page.lines().count() <= LINES)
        .unwrap_or_else(|| page(0))
}

fn rows(command: &Command) -> Vec<HelpRow> {
    let row = |name: &str, description| HelpRow {
        name: name.to_owned(),
        syntax: name.to_owned(),
        description,
    };
    if command.get_name() == "kv" {
        let sections = command_sections(command)
            .into_iter()
            .map(|(heading, commands)| {
                let names: Vec<_> = commands.into_iter().map(Command::get_name).collect();
                row(heading, names.join(", "))
            });
        return sections.collect();
    }

    let subcommands = command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set() && inner.get_name() != "help");
    let subcommands =
        subcommands.map(|inner| row(inner.get_name(), first_sentence(inner.get_about())));

    let is_own = |arg: &&Arg| !arg.is_global_set() && !arg.is_hide_set() && arg.get_id() != "help";
    let mut arguments: Vec<_> = command.get_arguments().filter(is_own).collect();
    arguments.sort_by_key(|arg| !arg.is_positional());
    let arguments = arguments.into_iter().map(|arg| HelpRow {
        name: arg
            .get_long()
            .map_or_else(|| arg.to_string(), |long| format!("--{long}")),
        syntax: arg.to_string(),
        description: first_sentence(arg.get_help()),
    });
    subcommands.chain(arguments).collect()
}

fn table(described: &[HelpRow], named: &[HelpRow]) -> String {
    let width = described
        .iter()
        .map(|row| row.syntax.len())
        .max()
        .unwrap_or(0);
    let line = |row: &HelpRow| wrap(&format!("  {:width$}  ", row.syntax), &row.description);
    let mut text: String = described.iter().map(line).collect();

    if !named.is_empty() {
        let names: Vec<_> = named.iter().map(|row| row.name.as_str()).collect();
        text += &wrap("  Also: ", &names.join(", "));
    }
    if !text.is_empty() {
        text.push('\n');
    }
    text
}

fn first_sentence(text: Option<&StyledStr>) -> String {
    let text = text.map(ToString::to_string).unwrap_or_default();
    text.split(". ").next().unwrap_or_default().to_owned()
}

/// Returns `label` and `text` in lines that are indented to the end of the label.
fn wrap(label: &str, text: &str) -> String {
    let (mut wrapped, mut column) = (label.to_owned(), label.len());
    for word in text.split_whitespace() {
        if column > label.len() && column + 1 + word.len() > COLUMNS {
            wrapped.push('\n');
            wrapped += &" ".repeat(label.len());
            column = label.len();
        } else if column > label.len() {
            wrapped.push(' ');
            column += 1;
        }
        wrapped += word;
        column += word.len();
    }
    wrapped + "\n"
}
