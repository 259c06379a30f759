//! Checks that the shipped binaries do not enable the Cargo feature `injected-bugs`.

use std::collections::BTreeSet;

use toml::{Table, Value};

use super::manifest;

const FEATURE: &str = "injected-bugs";

/// Returns whether a list of features enables `injected-bugs`, in the same crate or in a dependency.
fn has_feature(list: Option<&Value>) -> bool {
    let names = list.and_then(Value::as_array).into_iter().flatten();
    names
        .filter_map(Value::as_str)
        .any(|name| name.rsplit('/').next() == Some(FEATURE))
}

/// Returns the entries of a table in a manifest, or none if the table is missing.
fn entries<'a>(
    parent: &'a Table,
    name: &str,
) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
    parent
        .get(name)
        .and_then(Value::as_table)
        .into_iter()
        .flatten()
}

/// Returns the dependencies and features that enable `injected-bugs` in the crate in `directory`, or in any workspace crate that it
/// reaches through normal dependencies.
fn enablers(directory: &str) -> BTreeSet<String> {
    let root = manifest(".");
    let shared = root.get("workspace").unwrap().get("dependencies").unwrap();
    let mut found = BTreeSet::new();
    let mut visited = BTreeSet::new();
    let mut pending = vec![directory.to_owned()];
    while let Some(directory) = pending.pop() {
        if !visited.insert(directory.clone()) {
            continue;
        }
        let own = manifest(&directory);
        for (name, list) in entries(&own, "features") {
            if name != FEATURE && has_feature(Some(list)) {
                found.insert(format!("{directory}: feature {name}"));
            }
        }
        let targets = entries(&own, "target").filter_map(|(_, target)| target.as_table());
        for (name, dependency) in targets
            .chain([&own])
            .flat_map(|table| entries(table, "dependencies"))
        {
            let inherited = shared.get(name);
            if has_feature(dependency.get("features"))
                || has_feature(inherited.and_then(|entry| entry.get("features")))
            {
                found.insert(format!("{directory}: dependency {name}"));
            }
            let path = inherited.and_then(|entry| entry.get("path")?.as_str());
            pending.extend(path.map(str::to_owned));
        }
    }
    found
}

#[test]
fn shipped_binaries_do_not_enable_injected_bugs() {
    for directory in ["node", "cli"] {
        assert_eq!(enablers(directory), BTreeSet::new(), "in {directory}");
    }
}

#[test]
fn a_feature_enabled_by_an_indirect_dependency_is_found() {
    assert!(enablers("chaos").contains("chaos/sim: dependency meridian-core"));
}
