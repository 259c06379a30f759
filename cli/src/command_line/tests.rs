use super::*;

fn parse_line(line: &str) -> Result<Cli, clap::Error> {
    parse(&line.split(' ').map(OsString::from).collect::<Vec<_>>())
}

fn output(line: &str) -> String {
    parse_line(line).expect_err(line).to_string()
}

fn check_short_help(line: &str, command: &Command) {
    let help = output(&format!("{line} -h"));
    assert!(help.lines().count() <= short_help::LINES, "{help}");
    assert!(
        help.lines()
            .all(|line| line.chars().count() <= short_help::COLUMNS),
        "{help}"
    );

    let own = command
        .get_arguments()
        .filter(|arg| !arg.is_global_set() && !arg.is_hide_set());
    for option in own.filter_map(clap::Arg::get_long) {
        assert!(help.contains(&format!("--{option}")), "{option}: {help}");
    }
    for inner in command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set())
    {
        assert!(help.contains(inner.get_name()), "{help}");
        check_short_help(&format!("{line} {}", inner.get_name()), inner);
    }
}

#[test]
fn short_help_fits_one_screen_and_names_every_command_and_option() {
    check_short_help("kv", &Cli::command());
}

#[test]
fn only_the_long_help_describes_the_global_options() {
    assert!(output("kv get --help").contains("--password-file"));
    assert_eq!(output("kv -k put --json get -h"), output("kv get -h"));
    assert_eq!(output("kv"), output("kv -h"));
    assert!(parse_line("kv").unwrap_err().use_stderr());
}

#[test]
fn habits_of_other_clients_lead_to_the_equivalent() {
    for (line, equivalent) in [
        ("kv set a b", "kv put KEY VALUE"),
        ("kv -k set get --prefix a", "kv scan --prefix"),
        ("kv del a --prefix", "kv delete --prefix PREFIX"),
        ("kv DBSIZE", "kv count"),
    ] {
        let message = output(line);
        assert!(
            message.contains(equivalent) && !message.contains("similar"),
            "{message}"
        );
    }
    assert!(output("kv stauts").contains("'status'"));
}

#[test]
fn every_equivalent_is_a_valid_command() {
    for (_, _, line) in equivalents::EQUIVALENTS {
        assert!(
            !parse_line(line).is_err_and(|error| error.use_stderr()),
            "{}",
            output(line)
        );
    }
}
