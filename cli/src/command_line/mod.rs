//! Parses a command line, with a `-h` that fits one screen and tips for users of other clients.

mod equivalents;
mod redundant_flags;
mod short_help;
#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::{Command, CommandFactory as _, FromArgMatches as _};

use crate::args::Cli;

/// Parses `args`, whose first item is the program name. As in clap, the help is returned as an error.
pub(crate) fn parse(args: &[OsString]) -> Result<Cli, clap::Error> {
    let parsed = Cli::command()
        .try_get_matches_from(args)
        .and_then(|matches| {
            Ok(Cli {
                warnings: redundant_flags::warnings(&matches),
                ..Cli::from_arg_matches(&matches)?
            })
        });
    parsed.map_err(|error| {
        let mut kv = Cli::command();
        kv.build();
        let (path, command) = find_subcommand(&kv, args);

        let wants_short_help = error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
            || (error.kind() == ErrorKind::DisplayHelp && args.iter().any(|arg| arg == "-h"));
        if !wants_short_help {
            return equivalents::add_tip(error, &path.join(" "));
        }

        let shortened = with_help(Cli::command(), &path, short_help::render(command));
        shortened.try_get_matches_from(args).err().unwrap_or(error)
    })
}

/// Returns the innermost subcommand that `args` name, and the names that lead to it.
fn find_subcommand<'a>(kv: &'a Command, args: &[OsString]) -> (Vec<&'a str>, &'a Command) {
    let (mut path, mut command) = (Vec::new(), kv);
    let mut words = args.iter().skip(1).map(|word| word.to_string_lossy());

    while let Some(word) = words.next().filter(|word| word != "-h" && word != "help") {
        if let Some(subcommand) = command.find_subcommand(&*word) {
            path.push(subcommand.get_name());
            command = subcommand;
        } else if takes_value(command, &word) {
            words.next();
        } else if !word.starts_with('-') {
            break;
        }
    }
    (path, command)
}

fn takes_value(command: &Command, flag: &str) -> bool {
    command.get_opts().any(|option| {
        option
            .get_long()
            .is_some_and(|long| flag == format!("--{long}"))
            || option
                .get_short()
                .is_some_and(|short| flag == format!("-{short}"))
    })
}

fn with_help(command: Command, path: &[&str], help: String) -> Command {
    match path {
        [] => command.override_help(help),
        [name, rest @ ..] => command.mut_subcommand(name, |inner| with_help(inner, rest, help)),
    }
}
