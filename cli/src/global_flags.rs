//! Finds the global flags that a command does not use.
//!
//! Such a flag causes a warning and not an error, because scripts pass one set of global flags to all their
//! commands. Settings from the environment or a profile cause neither.

use crate::args::{
    Cli, ClusterCommand, Command, GlobalArgs, KeyspaceCommand, MirrorCommand, ProfileCommand,
    RoleCommand,
};
use crate::exit::Failure;
use crate::output_streams::OutputStreams;

/// The flags that `kv profile set` does not save.
const NOT_IN_PROFILE: &[&str] = &[
    "--session",
    "--forward",
    "--via-endpoint",
    "--user",
    "--password-file",
    "--profile",
];

/// Warns of each flag on the command line that has no effect, and rejects one that contradicts the command.
pub(crate) fn check(cli: &Cli, out: &mut OutputStreams) -> Result<(), Failure> {
    check_grant_scope(cli).map_err(Failure::usage)?;
    for warning in unused_flag_warnings(cli).iter().chain(&cli.warnings) {
        out.hint(warning);
    }
    Ok(())
}

fn unused_flag_warnings(cli: &Cli) -> Vec<String> {
    let given = given_flags(&cli.global).into_iter();
    let unused = given.filter(|flag| !uses(&cli.command, flag));
    unused
        .map(|flag| format!("warning: {flag} has no effect on this command; omit it"))
        .collect()
}

/// Rejects a grant on all keyspaces that also names one. Clap misses a flag that precedes the subcommand.
fn check_grant_scope(cli: &Cli) -> Result<(), &'static str> {
    if let Command::OnCluster(command) = &cli.command
        && let ClusterCommand::Role(RoleCommand::Grant(grant) | RoleCommand::Revoke(grant)) =
            &**command
        && grant.scope.all
        && cli.global.keyspace.is_some()
    {
        return Err(
            "--all applies to every keyspace, so it cannot be used with --keyspace: omit one of them",
        );
    }
    Ok(())
}

fn given_flags(global: &GlobalArgs) -> Vec<&'static str> {
    let flags = [
        ("--endpoints", !global.endpoints.is_empty()),
        ("--zone", global.zone.is_some()),
        ("--keyspace", global.keyspace.is_some()),
        ("--timeout", global.timeout.is_some()),
        ("--json", global.json),
        ("--session", global.session.is_some()),
        ("--forward", global.forward),
        ("--via-endpoint", global.via_endpoint),
        ("--cert", global.cert.is_some()),
        ("--ca", global.ca.is_some()),
        ("--user", global.user.is_some()),
        ("--password-file", global.password_file.is_some()),
        ("--profile", global.profile.is_some()),
    ];
    flags
        .into_iter()
        .filter_map(|(flag, is_given)| is_given.then_some(flag))
        .collect()
}

fn uses(command: &Command, flag: &str) -> bool {
    match command {
        Command::OnCluster(command) => cluster_command_uses(command, flag),
        Command::Shell(_) => true,
        Command::Demo(demo) if demo.detach || demo.stop => flag == "--json",
        Command::Demo(_) => !["--endpoints", "--profile"].contains(&flag),
        Command::Profile(ProfileCommand::Set { .. }) => !NOT_IN_PROFILE.contains(&flag),
        Command::Profile(_) | Command::Certs(_) => flag == "--json",
        Command::Completions(_) | Command::Manual { .. } => false,
    }
}

fn cluster_command_uses(command: &ClusterCommand, flag: &str) -> bool {
    match flag {
        "--session" => uses_session(command),
        "--forward" => accesses_keys(command),
        "--keyspace" => accesses_keys(command) || selects_keyspace(command),
        _ => true,
    }
}

fn uses_session(command: &ClusterCommand) -> bool {
    matches!(command, ClusterCommand::Resolve(resolve) if !resolve.all)
        || matches!(command, ClusterCommand::Delete(delete) if delete.key.is_some())
        || command.range().is_some()
        || matches!(
            command,
            ClusterCommand::Put(_)
                | ClusterCommand::Get(_)
                | ClusterCommand::Ttl(_)
                | ClusterCommand::Expire(_)
                | ClusterCommand::Counter(_)
                | ClusterCommand::Map(_)
                | ClusterCommand::Set(_)
                | ClusterCommand::SortedSet(_)
                | ClusterCommand::List(_)
        )
}

fn accesses_keys(command: &ClusterCommand) -> bool {
    uses_session(command)
        || matches!(
            command,
            ClusterCommand::Delete(_)
                | ClusterCommand::Resolve(_)
                | ClusterCommand::Txn(_)
                | ClusterCommand::Watch(_)
                | ClusterCommand::Import(_)
                | ClusterCommand::Explain(_)
                | ClusterCommand::Lock(_)
                | ClusterCommand::Lease(_)
                | ClusterCommand::Backup(_)
                | ClusterCommand::Restore(_)
        )
}

/// Returns whether an administrative command has an argument `keyspace`. Clap reports a positional one
/// as the global flag too.
const fn selects_keyspace(command: &ClusterCommand) -> bool {
    matches!(
        command,
        ClusterCommand::Lag(_)
            | ClusterCommand::Digest(_)
            | ClusterCommand::Top(_)
            | ClusterCommand::Slowlog(_)
            | ClusterCommand::Role(RoleCommand::Grant(_) | RoleCommand::Revoke(_))
            | ClusterCommand::Failover { .. }
            | ClusterCommand::Promote(_)
            | ClusterCommand::Divergence(_)
            | ClusterCommand::Keyspace(KeyspaceCommand::Show { name: None })
            | ClusterCommand::Mirror(
                MirrorCommand::Promote(_)
                    | MirrorCommand::Status { name: None }
                    | MirrorCommand::Now { name: None }
            )
    )
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn parse(line: &str) -> Cli {
        Cli::try_parse_from(format!("kv {line}").split(' ')).unwrap()
    }

    #[test]
    fn unused_global_flag_is_named() {
        for (line, flag) in [
            ("--session f txn", "--session"),
            ("delete --all --yes --session f", "--session"),
            ("-k a keyspace delete b", "--keyspace"),
            ("-k a mirror status b", "--keyspace"),
            ("status --forward", "--forward"),
            ("--user ann profile set p --zone a", "--user"),
            ("demo --endpoints a:1", "--endpoints"),
            ("certs show --ca ca.crt", "--ca"),
        ] {
            let warnings = unused_flag_warnings(&parse(line));
            assert!(
                warnings.len() == 1 && warnings[0].contains(flag),
                "{line}: {warnings:?}"
            );
        }
    }

    #[test]
    fn used_flags_cause_no_warning() {
        for line in [
            "--session f -k a --forward put k v",
            "-k a lag",
            "keyspace show -k a",
            "mirror status -k a",
            "-k a top",
            "-k a slowlog",
            "failover a --to b",
            "--zone a --json status",
            "certs user ann",
        ] {
            assert_eq!(unused_flag_warnings(&parse(line)), [""; 0], "{line}");
        }
    }

    #[test]
    fn grant_on_all_keyspaces_cannot_name_one() {
        assert!(check_grant_scope(&parse("-k a role grant r read --all")).is_err());
        assert!(check_grant_scope(&parse("role grant r read --all")).is_ok());
    }
}
