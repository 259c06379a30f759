//! Checks the dependencies between the crates of the workspace.

use std::collections::BTreeSet;

use super::{dependencies, manifest};

/// The directory of each crate, with the workspace crates that it may depend on. Dev-dependencies
/// are not restricted.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("node/causal", &[]),
    ("node/storage", &[]),
    ("proto", &[]),
    ("proto/tls", &[]),
    ("node/core", &["meridian-causal", "meridian-storage"]),
    ("client", &["meridian-proto", "meridian-tls"]),
    ("node/health-summary", &["meridian-proto"]),
    ("cli/backup", &["meridian-causal", "meridian-proto"]),
    (
        "node/server",
        &[
            "meridian-causal",
            "meridian-core",
            "meridian-health-summary",
            "meridian-proto",
            "meridian-storage",
            "meridian-tls",
        ],
    ),
    (
        "node/redis",
        &[
            "meridian-causal",
            "meridian-core",
            "meridian-health-summary",
            "meridian-node-server",
            "meridian-proto",
            "meridian-storage",
        ],
    ),
    (
        "node",
        &[
            "meridian-causal",
            "meridian-core",
            "meridian-node-redis",
            "meridian-node-server",
            "meridian-proto",
            "meridian-storage",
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
    (".cargo/features", &[]),
    ("python", &["meridian-client"]),
    (
        "chaos/sim",
        &["meridian-causal", "meridian-core", "meridian-storage"],
    ),
    ("chaos/cluster", &["meridian-client", "meridian-tls"]),
    ("benches", &["meridian-client", "meridian-cluster"]),
];

/// The crates that may depend on any workspace crate.
const UNRESTRICTED_CRATES: &[&str] = &["chaos"];

#[test]
fn crates_depend_only_on_allowed_workspace_crates() {
    for (name, allowed) in ALLOWED_DEPENDENCIES {
        for dependency in dependencies(name, &["dependencies", "build-dependencies"]) {
            let is_workspace_crate = dependency.starts_with("meridian-");
            assert!(
                !is_workspace_crate || allowed.contains(&dependency.as_str()),
                "{name} must not depend on {dependency}"
            );
        }
    }
}

#[test]
fn every_workspace_member_has_a_dependency_rule() {
    let manifest = manifest(".");
    let members = manifest
        .get("workspace")
        .unwrap()
        .get("members")
        .unwrap()
        .as_array()
        .unwrap();
    let listed: BTreeSet<&str> = ALLOWED_DEPENDENCIES
        .iter()
        .map(|(name, _)| *name)
        .chain(UNRESTRICTED_CRATES.iter().copied())
        .collect();
    for member in members {
        let member = member.as_str().unwrap();
        assert!(
            listed.contains(member),
            "{member} is missing from ALLOWED_DEPENDENCIES and UNRESTRICTED_CRATES"
        );
    }
    assert_eq!(members.len(), listed.len());
}
