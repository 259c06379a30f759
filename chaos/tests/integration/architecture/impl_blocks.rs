//! Checks that the types of `meridian-core` that hold a replica's state have `impl` blocks only in
//! their own modules.
//!
//! Without this rule, any module can add methods to `Group` or `Replica`, and the type grows to
//! cover the whole crate.

use super::layers::{SourceFile, core_sources};

/// The types whose `impl` blocks are restricted, each with the only top-level module of
/// `meridian-core` that may contain them.
const OWNERS: &[(&str, &str)] = &[
    ("Group", "consensus"),
    ("Proposer", "consensus"),
    ("Replicator", "replication"),
    ("LeaderState", "leader"),
    ("LeaseTable", "leader"),
    ("Replica", "replica"),
];

/// Returns the name of the type if the line starts an `impl` block, whether inherent or of a trait.
pub(crate) fn implemented_type(line: &str) -> Option<&str> {
    let header = line.trim().strip_prefix("impl")?;
    if !header.starts_with([' ', '<']) {
        return None;
    }
    let header = header.split('{').next()?;
    let target = header.rsplit(" for ").next()?.trim();
    // Skips the generic parameters of the `impl`, and drops the generic arguments of the type.
    let target = match target.strip_prefix('<') {
        Some(generics) => generics.split_once("> ")?.1,
        None => target,
    };
    target.split('<').next()?.rsplit([':', ' ', '&']).next()
}

/// Lists the `impl` blocks of a file that belong in another module.
fn misplaced_impls(source: &SourceFile) -> Vec<String> {
    let types = source.code.lines().filter_map(implemented_type);
    let owners = types.filter_map(|name| OWNERS.iter().find(|(owned, _)| *owned == name));
    owners
        .filter(|(_, module)| source.layer != *module)
        .map(|(name, module)| format!("{}: impl {name} belongs in {module}/", source.name))
        .collect()
}

#[test]
fn per_replica_types_have_impl_blocks_only_in_their_own_modules() {
    let found: Vec<String> = core_sources().iter().flat_map(misplaced_impls).collect();
    assert!(
        found.is_empty(),
        "put the method on the component that owns its state, or make it a free function:\n{}",
        found.join("\n")
    );
}

#[test]
fn an_impl_block_is_reported_only_outside_the_module_of_its_type() {
    let found = |file: &str, text: &str| misplaced_impls(&SourceFile::new(file, text));
    assert_eq!(
        found("requests/route.rs", "impl Group {\n}\n"),
        ["requests/route.rs: impl Group belongs in consensus/"]
    );
    for misplaced in [
        "impl Replica {",
        "impl crate::consensus::Group {",
        "impl Leasing for Group {}",
        "impl<T> Leasing<T> for &mut Replica {",
        "impl<'a> Proposer<'a> {",
    ] {
        assert_eq!(found("leases/mod.rs", misplaced).len(), 1, "{misplaced}");
    }
    for (file, allowed) in [
        ("consensus/idle.rs", "impl Group {"),
        ("replica/mod.rs", "impl Replica {"),
        ("ids.rs", "impl GroupId {"),
        ("ids.rs", "impl From<Group> for Side {"),
        ("ids.rs", "// impl Group {"),
    ] {
        assert!(found(file, allowed).is_empty(), "{allowed}");
    }
}
