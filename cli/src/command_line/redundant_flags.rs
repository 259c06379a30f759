//! Finds the flags that another argument makes redundant. They cause a warning, because scripts pass them. A flag is
//! rejected only if ignoring it would give a wrong result.

use clap::ArgMatches;
use clap::parser::ValueSource;

/// The id of each redundant flag, the id of the argument that makes it so, and that argument as typed.
const REDUNDANT: [(&str, &str, &str); 13] = [
    ("wait", "no_wait", "--no-wait"),
    ("wait", "cancel", "--cancel"),
    ("jobs", "key", "a single key"),
    ("command_timeout", "choose", "--choose"),
    ("key_base64", "all", "--all"),
    ("nodes", "stop", "--stop"),
    ("restart", "verify_only", "--verify-only"),
    ("resume_file", "verify_only", "--verify-only"),
    ("max_failures", "verify_only", "--verify-only"),
    ("in_flight", "verify_only", "--verify-only"),
    ("restart", "create", "--create"),
    ("resume_file", "create", "--create"),
    ("in_flight", "create", "--create"),
];

pub(super) fn warnings(matches: &ArgMatches) -> Vec<String> {
    if let Some((_, inner)) = matches.subcommand() {
        return warnings(inner);
    }

    let is_given = |name: &str| {
        matches.ids().any(|id| id == name)
            && matches.value_source(name) == Some(ValueSource::CommandLine)
    };
    let found = REDUNDANT
        .iter()
        .filter(|(flag, other, _)| is_given(flag) && is_given(other));
    found
        .map(|(flag, _, other)| {
            format!(
                "warning: --{} has no effect with {other}; omit it",
                flag.replace('_', "-")
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    fn warnings(line: &str) -> Vec<String> {
        let args: Vec<_> = format!("kv {line}").split(' ').map(Into::into).collect();
        crate::command_line::parse(&args).unwrap().warnings
    }

    #[test]
    fn redundant_flag_is_accepted_and_named() {
        for (line, flag) in [
            ("resolve --all --key-base64 --with cat", "--key-base64"),
            ("delete --all --key-base64", "--key-base64"),
            ("resolve k --with cat --jobs 2", "--jobs"),
            (
                "resolve k --choose a.3:42 --command-timeout 1s",
                "--command-timeout",
            ),
            ("node drain n --no-wait --wait 1s", "--wait"),
            ("zone retire a --no-wait --wait 1s", "--wait"),
            ("keyspace alter n --mode sync --no-wait --wait 1s", "--wait"),
            ("promote n --cancel --wait 1s", "--wait"),
            ("import redis://h/0 --verify-only --restart", "--restart"),
            ("import f --create --restart", "--restart"),
            ("demo --stop --nodes 3", "--nodes"),
        ] {
            let warnings = warnings(line);
            assert!(
                warnings.len() == 1 && warnings[0].starts_with(&format!("warning: {flag} ")),
                "{line}: {warnings:?}"
            );
        }
    }

    #[test]
    fn default_of_a_flag_causes_no_warning() {
        assert_eq!(warnings("node drain n --no-wait"), [""; 0]);
        assert_eq!(warnings("resolve k --with cat"), [""; 0]);
    }
}
