//! Which crate may import which.

use std::collections::BTreeSet;

use super::{dependencies, manifest};

/// Each crate with the crates of the workspace it may depend on.
const IMPORTS: &[(&str, &[&str])] = &[
    ("node/causal", &[]),
    ("node/storage", &[]),
    ("proto", &[]),
    ("proto/tls", &[]),
    ("node/core", &["meridian-causal", "meridian-storage"]),
    ("client", &["meridian-proto", "meridian-tls"]),
    ("node/health-summary", &["meridian-proto"]),
    ("cli/backup", &["meridian-causal", "meridian-proto"]),
    (
        "node",
        &[
            "meridian-health-summary",
            "meridian-causal",
            "meridian-storage",
            "meridian-core",
            "meridian-proto",
            "meridian-client",
            "meridian-tls",
        ],
    ),
    (
        "cli",
        &[
            "meridian-backup",
            "meridian-client",
            "meridian-health-summary",
            "meridian-tls",
        ],
    ),
    ("python", &["meridian-client"]),
];

/// Crates that may import anything.
const FREE: &[&str] = &["chaos", "benches"];

#[test]
fn crates_import_only_what_stands_below_them() {
    for (name, allowed) in IMPORTS {
        for dependency in dependencies(name, &["dependencies", "build-dependencies"]) {
            let own = dependency.starts_with("meridian-");
            assert!(
                !own || allowed.contains(&dependency.as_str()),
                "{name} must not import {dependency}"
            );
        }
    }
}

#[test]
fn every_crate_of_the_workspace_has_its_place() {
    let manifest = manifest(".");
    let members = manifest
        .get("workspace")
        .unwrap()
        .get("members")
        .unwrap()
        .as_array()
        .unwrap();
    let placed: BTreeSet<&str> = IMPORTS
        .iter()
        .map(|(name, _)| *name)
        .chain(FREE.iter().copied())
        .collect();
    for member in members {
        let member = member.as_str().unwrap();
        assert!(
            placed.contains(member),
            "{member} has no place in the direction of imports"
        );
    }
    assert_eq!(members.len(), placed.len());
}
