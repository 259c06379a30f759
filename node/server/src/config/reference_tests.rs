//! Compares `docs/reference/configuration.md` with the keys, defaults and flags that the code
//! accepts.
//!
//! The functions that read a page's tables are shared with the test of the metrics reference.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;

use super::{Args, ConfigFile, NodeConfig, ValidatedClusterFile, listen};

const PAGE: &str = "docs/reference/configuration.md";
const NODE_SECTION: &str = "Node configuration file";

/// Reads a file, given its path from the root of the repository.
pub(crate) fn read_file(path: &str) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    std::fs::read_to_string(root.join(path)).unwrap()
}

/// Returns the cells of each Markdown table row of `page` that begins with a code span, in the
/// section `## heading` and its subsections.
fn rows(page: &str, heading: &str) -> Vec<Vec<String>> {
    let (_, rest) = page.split_once(&format!("\n## {heading}\n")).unwrap();
    let section = rest.split("\n## ").next().unwrap();
    let lines = section.lines().filter(|line| line.starts_with("| `"));
    let cells = |line: &str| -> Vec<String> {
        let cells = line.split('|').skip(1);
        cells.map(|cell| cell.trim().to_owned()).collect()
    };
    lines.map(cells).collect()
}

/// Returns each table row in the section `heading` of the Markdown `page` as one line of text: its
/// first `columns` cells, without backticks.
pub(crate) fn documented(page: &str, heading: &str, columns: usize) -> BTreeSet<String> {
    let rows = rows(page, heading);
    rows.iter()
        .map(|row| row[..columns].join(" ").replace('`', "").trim().to_owned())
        .collect()
}

/// Lists the entries that are only in the code or only in the documentation.
pub(crate) fn differences(in_code: &BTreeSet<String>, in_docs: &BTreeSet<String>) -> Vec<String> {
    let missing = in_code.difference(in_docs);
    let extra = in_docs.difference(in_code);
    missing
        .map(|entry| format!("not documented: {entry}"))
        .chain(extra.map(|entry| format!("not in the code: {entry}")))
        .collect()
}

/// Extracts the valid field names from serde's error message about the deliberately unknown field
/// `zzz`. Returns an empty list for any other error.
fn expected_fields(error: &str) -> Vec<String> {
    let list = error.split_once("unknown field `zzz`, expected");
    let names = list.map_or("", |(_, names)| names).split('`');
    names.skip(1).step_by(2).map(str::to_owned).collect()
}

/// Discovers all keys that a TOML parser accepts, by giving it an unknown key and reading the
/// alternatives from its error. Keys within a section are returned as `section.key`. `error_of`
/// parses a file's text and returns the error message.
fn accepted_keys(error_of: fn(&str) -> String) -> BTreeSet<String> {
    let mut keys = BTreeSet::new();
    for key in expected_fields(&error_of("zzz = 1")) {
        let mut nested = expected_fields(&error_of(&format!("[{key}]\nzzz = 1")));
        nested.extend(expected_fields(&error_of(&format!("[[{key}]]\nzzz = 1"))));
        keys.extend(nested.iter().map(|field| format!("{key}.{field}")));
        if nested.is_empty() {
            keys.insert(key);
        }
    }
    keys
}

fn node_file_error(text: &str) -> String {
    let error = toml::from_str::<ConfigFile>(text).unwrap_err();
    error.message().to_owned()
}

fn cluster_file_error(text: &str) -> String {
    let error = ValidatedClusterFile::parse(text, Path::new("cluster.toml")).unwrap_err();
    error.to_string()
}

/// Returns the visible flags of `kv-node`, each with its environment variable.
fn flags() -> BTreeSet<String> {
    let command = Args::command();
    let visible = command.get_arguments().filter(|arg| !arg.is_hide_set());
    visible
        .map(|arg| {
            let variable = arg.get_env().unwrap_or_default().to_string_lossy();
            let flag = format!("--{} {variable}", arg.get_long().unwrap());
            flag.trim().to_owned()
        })
        .collect()
}

/// Returns the debug form of all settings that result from a node configuration file.
fn effective_settings(text: &str) -> String {
    let file: ConfigFile = toml::from_str(text).unwrap();
    let example = read_file("deploy/examples/cluster.toml");
    let cluster = ValidatedClusterFile::parse(&example, Path::new("cluster.toml")).unwrap();
    let args = Args {
        node: Some("n1".to_owned()),
        ..Args::default()
    };
    let config = NodeConfig::validate(
        &args,
        &file,
        cluster,
        PathBuf::new(),
        &listen::system_resolver,
    );
    let config = config.unwrap();
    format!("{config:?} {:?} {}", file.log_format, file.insecure)
}

/// Lists the defaults that the configuration reference `page` states incorrectly. A correct default
/// changes no setting when it is written to a configuration file. Defaults given in words are
/// skipped.
fn wrong_defaults(page: &str) -> Vec<String> {
    let defaults = effective_settings("");
    let rows = rows(page, NODE_SECTION);
    rows.iter()
        .filter(|row| row[2].starts_with('`'))
        .map(|row| format!("{} = {}", row[0], row[2]).replace('`', ""))
        .filter(|line| effective_settings(line) != defaults)
        .map(|line| format!("wrong default: {line}"))
        .collect()
}

/// Lists every disagreement between the configuration reference `page` and the keys, flags and
/// defaults in the code.
fn problems(page: &str) -> Vec<String> {
    let node_keys = documented(page, NODE_SECTION, 1);
    let cluster_keys = documented(page, "Cluster file", 1);
    let flag_rows = documented(page, "Flags and environment variables of kv-node", 2);
    let mut found = differences(&accepted_keys(node_file_error), &node_keys);
    found.extend(differences(
        &accepted_keys(cluster_file_error),
        &cluster_keys,
    ));
    found.extend(differences(&flags(), &flag_rows));
    // An unknown key cannot be loaded, so defaults are compared only when the keys agree.
    if found.is_empty() {
        found = wrong_defaults(page);
    }
    found
}

#[test]
fn configuration_reference_matches_the_code() {
    let found = problems(&read_file(PAGE));
    assert!(found.is_empty(), "{PAGE}:\n{}", found.join("\n"));
}

#[test]
fn missing_and_extra_rows_of_the_configuration_reference_are_detected() {
    let page = read_file(PAGE);
    for (key, wrong) in [
        ("drain_ms", "stop_ms"),
        ("store.wal_bytes", "store.wal"),
        ("node.peer_addr", "node.rack"),
        ("--salvage", "--repair"),
    ] {
        let edited = page.replace(&format!("\n| `{key}` |"), &format!("\n| `{wrong}` |"));
        let expected = [
            format!("not documented: {key}"),
            format!("not in the code: {wrong}"),
        ];
        assert_eq!(problems(&edited), expected);
    }
}

#[test]
fn wrong_default_in_the_configuration_reference_is_detected() {
    let edited = read_file(PAGE).replace("to 120000 | `10000` |", "to 120000 | `9000` |");
    assert_eq!(problems(&edited), ["wrong default: drain_ms = 9000"]);
}

#[test]
fn helm_chart_knows_every_setting() {
    let listed = read_file("deploy/helm/meridian/node-settings.txt")
        .lines()
        .map(str::to_owned)
        .collect();
    assert_eq!(
        differences(&accepted_keys(node_file_error), &listed),
        [""; 0]
    );
}
