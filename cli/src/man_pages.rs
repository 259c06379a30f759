//! `kv manual`: generates a man page for each command from the same definitions as `--help`.

use std::io;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::args::{Cli, command_sections};
use crate::exit::{CommandResult, CommandStatus, Failure};

/// Name of the root command.
const ROOT_COMMAND: &str = "kv";

/// Writes the man pages of all commands to `dir`.
pub(crate) fn write(dir: &Path) -> CommandResult {
    let mut kv = Cli::command().disable_help_subcommand(true);
    kv.build();
    let written = write_pages(&kv, dir);
    written.map_err(|error| {
        Failure::other(format!(
            "cannot write the manual pages to {}: {error}",
            dir.display()
        ))
    })?;
    Ok(CommandStatus::Success)
}

fn write_pages(command: &Command, dir: &Path) -> io::Result<()> {
    for subcommand in command.get_subcommands() {
        write_pages(subcommand, dir)?;
    }
    let man = Man::new(command.clone());
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    commands_section(command).to_writer(&mut page)?;
    man.render_options_section(&mut page)?;
    examples_section(command).to_writer(&mut page)?;
    if command.get_version().is_some() {
        man.render_version_section(&mut page)?;
    }
    std::fs::write(dir.join(man.get_filename()), page)
}

/// Returns the COMMANDS section, which lists the subcommands of `command`. The subcommands of `kv`
/// itself are grouped under headings.
fn commands_section(command: &Command) -> Roff {
    let mut page = Roff::new();
    if !command.has_subcommands() {
        return page;
    }
    page.control("SH", ["COMMANDS"]);
    if command.get_name() != ROOT_COMMAND {
        write_entries(command.get_subcommands(), &mut page);
        return page;
    }
    for (heading, commands) in command_sections(command) {
        page.control("SS", [heading]);
        write_entries(commands, &mut page);
    }
    page
}

fn write_entries<'a>(commands: impl IntoIterator<Item = &'a Command>, page: &mut Roff) {
    for command in commands {
        let name = command.get_display_name().unwrap_or(command.get_name());
        let about = command.get_about().map(ToString::to_string);
        page.control("TP", []).text([roman(format!("{name}(1)"))]);
        page.text([roman(about.unwrap_or_default())]);
    }
}

/// Returns the EXAMPLES section, with the line breaks of the examples preserved.
fn examples_section(command: &Command) -> Roff {
    let mut page = Roff::new();
    let Some(examples) = command.get_after_help().map(ToString::to_string) else {
        return page;
    };
    page.control("SH", ["EXAMPLES"]).control("nf", []);
    for line in examples.lines().filter(|line| *line != "Examples:") {
        page.text([roman(line)]);
    }
    page.control("fi", []);
    page
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_group_commands_and_preserve_example_lines() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path()).unwrap();
        let page = |name: &str| std::fs::read_to_string(dir.path().join(name)).unwrap();
        assert!(page("kv.1").contains(".SS \"Zones and nodes\"\n.TP\nkv\\-status(1)\n"));
        assert!(page("kv-delete.1").contains("\n  kv delete order/17\n"));
        assert!(page("kv-zone.1").contains(".SH COMMANDS\n.TP\nkv\\-zone\\-add(1)\n"));
        assert!(page("kv-zone-add.1").contains(".SH OPTIONS"));
    }

    #[test]
    fn missing_directory_is_named_in_the_error() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let failure = write(&missing).unwrap_err();
        assert_eq!(failure.code(), 1);
        assert!(format!("{failure:?}").contains("missing"));
    }
}
