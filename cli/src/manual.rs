//! `kv manual`: generates a man page for each command from the same definitions as `--help`.

use std::io;
use std::path::Path;

use clap::{Command, CommandFactory as _};
use clap_mangen::Man;
use clap_mangen::roff::{Roff, roman};

use crate::args::{Cli, groups};
use crate::exit::{Done, Failure, Outcome};

/// Name of the root command.
const KV: &str = "kv";

/// Writes the man pages of all commands to `dir`.
pub(crate) fn write(folder: &Path) -> Outcome {
    let mut kv = Cli::command().disable_help_subcommand(true);
    kv.build();
    let written = write_pages(&kv, folder);
    written.map_err(|error| {
        Failure::other(format!(
            "cannot write the manual pages to {}: {error}",
            folder.display()
        ))
    })?;
    Ok(Done::AsAsked)
}

fn write_pages(command: &Command, folder: &Path) -> io::Result<()> {
    for below in command.get_subcommands() {
        write_pages(below, folder)?;
    }
    let man = Man::new(command.clone());
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_description_section(&mut page)?;
    commands(command).to_writer(&mut page)?;
    man.render_options_section(&mut page)?;
    examples(command).to_writer(&mut page)?;
    if command.get_version().is_some() {
        man.render_version_section(&mut page)?;
    }
    std::fs::write(folder.join(man.get_filename()), page)
}

/// Returns the COMMANDS section, which lists the subcommands of `command`. The subcommands of `kv`
/// itself are grouped under headings.
fn commands(command: &Command) -> Roff {
    let mut page = Roff::new();
    if !command.has_subcommands() {
        return page;
    }
    page.control("SH", ["COMMANDS"]);
    if command.get_name() != KV {
        write_entries(command.get_subcommands(), &mut page);
        return page;
    }
    for (heading, commands) in groups(command) {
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
fn examples(command: &Command) -> Roff {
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
    fn the_pages_have_commands_in_groups_and_examples_line_by_line() {
        let folder = tempfile::tempdir().unwrap();
        write(folder.path()).unwrap();
        let page = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
        assert!(page("kv.1").contains(".SS \"Zones and nodes\"\n.TP\nkv\\-status(1)\n"));
        assert!(page("kv-delete.1").contains("\n  kv delete order/17\n"));
        assert!(page("kv-zone.1").contains(".SH COMMANDS\n.TP\nkv\\-zone\\-add(1)\n"));
        assert!(page("kv-zone-add.1").contains(".SH OPTIONS"));
    }

    #[test]
    fn a_folder_that_is_not_there_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let missing = folder.path().join("missing");
        let failure = write(&missing).unwrap_err();
        assert_eq!(failure.code(), 1);
        assert!(format!("{failure:?}").contains("missing"));
    }
}
