//! Groups the commands in `kv --help` into sections, so that they are easier to find. clap supports
//! only one heading for all subcommands.
//!
//! The summary of each command is the first clause of its own help text, so it cannot contradict
//! `kv COMMAND --help`.

use clap::Subcommand;
use clap::builder::{StyledStr, Styles};

/// The heading and command names of each section of `kv --help`. The commands that new users need
/// most come first.
const SECTIONS: [(&str, &[&str]); 7] = [
    (
        "Data",
        &[
            "put",
            "get",
            "delete",
            "erase",
            "scan",
            "query",
            "count",
            "ttl",
            "expire",
            "counter",
            "map",
            "set",
            "sorted-set",
            "list",
            "watch",
            "txn",
            "import",
            "export",
            "explain",
            "conflicts",
            "resolve",
        ],
    ),
    ("Backups", &["backup", "restore"]),
    ("Locks", &["lock", "lease"]),
    (
        "Keyspaces",
        &[
            "keyspace",
            "index",
            "mirror",
            "failover",
            "promote",
            "divergence",
        ],
    ),
    (
        "Zones and nodes",
        &[
            "status",
            "top",
            "slowlog",
            "console",
            "health",
            "lag",
            "digest",
            "scrub",
            "node",
            "zone",
            "cluster",
            "upgrade",
            "fault",
            "debug",
            "kubernetes",
        ],
    ),
    (
        "Security and settings",
        &["user", "role", "whoami", "certs", "profile"],
    ),
    ("Local tools", &["demo", "shell", "completions", "manual"]),
];

/// A heading in `kv --help` and the commands under it.
type HelpSection<'a> = (&'static str, Vec<&'a clap::Command>);

/// Returns the subcommands of `kv`, grouped into sections. Empty sections are omitted.
pub(crate) fn command_sections(kv: &clap::Command) -> Vec<HelpSection<'_>> {
    let find_commands = |names: &[&str]| {
        let commands = names.iter().filter_map(|name| kv.find_subcommand(name));
        commands.collect::<Vec<_>>()
    };
    let all = SECTIONS
        .iter()
        .map(|(heading, names)| (*heading, find_commands(names)));
    all.filter(|(_, commands)| !commands.is_empty()).collect()
}

/// Formats the commands of `T` by section, one command per line.
pub(crate) fn command_list<T: Subcommand>() -> StyledStr {
    let kv = T::augment_subcommands(clap::Command::new("kv"));
    let names = kv.get_subcommands().map(clap::Command::get_name);
    let width = names.map(str::len).max().unwrap_or_default();
    let sections = command_sections(&kv)
        .into_iter()
        .map(|(heading, commands)| {
            let lines = commands
                .into_iter()
                .map(|command| command_line(command, width));
            let lines: String = lines.collect();
            format!("{}\n{lines}", styled_heading(heading))
        });
    StyledStr::from(sections.collect::<Vec<_>>().join("\n"))
}

/// Returns the clap template for `kv --help`.
pub(super) fn help_template() -> StyledStr {
    let (commands, options) = (command_list::<super::Command>(), styled_heading("Options"));
    let commands = commands.ansi();
    StyledStr::from(format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{commands}\n{options}\n{{options}}{{after-help}}"
    ))
}

fn styled_heading(heading: &str) -> String {
    let styles = Styles::styled();
    let style = styles.get_header();
    format!("{style}{heading}:{style:#}")
}

fn command_line(command: &clap::Command, width: usize) -> String {
    let styles = Styles::styled();
    let (style, name) = (styles.get_literal(), command.get_name());
    let gap = " ".repeat(width.saturating_sub(name.len()) + 2);
    format!("  {style}{name}{style:#}{gap}{}\n", first_clause(command))
}

fn first_clause(command: &clap::Command) -> String {
    let about = command.get_about().map(ToString::to_string);
    let about = about.unwrap_or_default();
    let clause = about.split([':', ';', '.']).next();
    clause.unwrap_or_default().to_owned()
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    use super::*;
    use crate::args::{Cli, ClusterCommand, Command};

    /// The default width of a terminal.
    const COLUMNS: usize = 80;

    #[test]
    fn every_command_is_in_exactly_one_section() {
        let kv = Cli::command();
        let visible = kv
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut visible: Vec<&str> = visible.map(clap::Command::get_name).collect();
        let mut grouped = SECTIONS.map(|(_, names)| names).concat();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
    }

    #[test]
    fn help_has_a_line_for_each_command_that_fits_a_terminal() {
        let list = command_list::<Command>().to_string();
        let help = Cli::command().render_help().to_string();
        assert!(help.contains(&list), "{help}");
        for line in list.lines() {
            assert!(line.chars().count() <= COLUMNS, "{line}");
        }
        for command in Cli::command().get_subcommands() {
            let (name, clause) = (command.get_name(), first_clause(command));
            let is_its_line = |line: &str| {
                let words = line
                    .strip_prefix("  ")
                    .and_then(|line| line.split_once(' '));
                words.is_some_and(|(first, rest)| first == name && rest.trim() == clause)
            };
            assert_eq!(
                list.lines().filter(|line| is_its_line(line)).count(),
                1,
                "{name}"
            );
            assert!(!clause.is_empty(), "{name}");
        }
    }

    #[test]
    fn help_of_a_command_keeps_its_full_text() {
        let parsed = clap::Parser::try_parse_from(["kv", "lock", "--help"]);
        let help = parsed.map(|_: Cli| ()).unwrap_err().to_string();
        assert!(help.contains("use a sync keyspace"), "{help}");
    }

    #[test]
    fn shell_help_omits_commands_that_the_shell_cannot_run() {
        let list = command_list::<ClusterCommand>().to_string();
        assert!(list.contains("\n  status "), "{list}");
        assert!(
            !list.contains("Local tools") && !list.contains("demo"),
            "{list}"
        );
    }
}
