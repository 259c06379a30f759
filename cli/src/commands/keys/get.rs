//! `kv get`: reads one key.
//!
//! On a terminal, the output contains the key's values and where each was written. In a script,
//! standard output contains exactly one value, or nothing if the key is absent or in conflict. The
//! reason is then written to standard error, and the exit code distinguishes the cases.

use std::io;

use meridian_client::Entry;

use crate::app::{App, CommandSession};
use crate::args::GetArgs;
use crate::exit::{CommandResult, CommandStatus};
use crate::output_streams::OutputStreams;
use crate::{human_format, json};

pub(crate) async fn run(app: &mut App<'_>, args: GetArgs) -> CommandResult {
    if args.raw && app.out.json {
        app.out
            .hint("warning: --raw has no effect with --json; omit it");
    }
    if args.on_behind.is_some() && app.settings.session.is_none() {
        app.out
            .hint("warning: --on-behind has no effect without --session; omit it");
    }

    let key = args.key.bytes()?;
    let session = CommandSession::from_settings(&app.settings)?;
    let mut options = app.read_options(args.level, &session)?;
    options.on_behind = args.on_behind.unwrap_or_default();
    let entry = app.client().await?.entry(key, &options).await?;
    session.save_token(&entry.session)?;
    if app.out.json {
        app.out.object(&json::versions(&entry))?;
    } else {
        show(app.out, &entry, args.raw, app.settings.keyspace.as_deref())?;
    }
    Ok(match (entry.in_conflict(), entry.found) {
        (true, _) => CommandStatus::Conflict,
        (false, true) => CommandStatus::Success,
        (false, false) => CommandStatus::NotFound,
    })
}

fn show(
    out: &mut OutputStreams,
    entry: &Entry,
    raw: bool,
    keyspace: Option<&str>,
) -> io::Result<()> {
    let Some(value) = entry.value() else {
        return explain_no_value(out, entry, raw, keyspace);
    };
    let text = std::str::from_utf8(value).ok();
    if raw || (text.is_none() && !out.is_terminal) {
        return out.bytes(value);
    }
    // A value that was stored from a file already ends with a newline; do not print a second one.
    let printable = text.map_or_else(|| human_format::text(value), str::to_owned);
    let printable = printable.strip_suffix('\n').unwrap_or(&printable);
    out.result(printable, &human_format::origin(entry))
}

/// Explains why the key has no single value: it is absent or in conflict.
fn explain_no_value(
    out: &mut OutputStreams,
    entry: &Entry,
    raw: bool,
    keyspace: Option<&str>,
) -> io::Result<()> {
    let explanation = human_format::versions(entry);
    if out.is_terminal && !raw {
        out.line(&explanation)?;
    } else {
        out.note(&explanation);
    }
    if entry.in_conflict() {
        let command = resolve_command(&entry.key, keyspace);
        out.hint(&format!(
            "to keep one of the conflicting values, find its write id in the brackets next to it. Then run \
             `{command}` with that id. \
             To merge the values with a shell command, use --with COMMAND instead of \
             --choose"
        ));
    }
    Ok(())
}

/// Returns the command that resolves `key`, in a form that can be pasted into a shell.
fn resolve_command(key: &[u8], keyspace: Option<&str>) -> String {
    let text = std::str::from_utf8(key)
        .ok()
        .filter(|text| !text.contains(char::is_control));
    let quoted = text.and_then(|text| shlex::try_quote(text).ok());
    let quoted = quoted.as_deref().unwrap_or("KEY");

    let option = keyspace.map_or_else(String::new, |name| format!(" -k {name}"));
    if key.starts_with(b"-") {
        format!("kv resolve{option} --choose DOT -- {quoted}")
    } else {
        format!("kv resolve {quoted}{option} --choose DOT")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggested_command_quotes_the_key() {
        assert_eq!(
            resolve_command(b"a b", Some("carts")),
            "kv resolve 'a b' -k carts --choose DOT"
        );
    }

    #[test]
    fn key_never_becomes_an_option_or_a_second_line() {
        assert_eq!(
            resolve_command(b"--all", None),
            "kv resolve --choose DOT -- --all"
        );
        assert_eq!(
            resolve_command(b"a\nb", None),
            "kv resolve KEY --choose DOT"
        );
    }
}
