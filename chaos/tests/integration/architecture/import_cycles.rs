//! Limits the size of the import cycles between the files of each crate.
//!
//! A file depends on the file that defines a name, not on files that re-export it. Method calls are
//! not tracked.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::layers::SourceFile;
use super::name_resolution::{CrateSymbols, RustPath, parse_path};
use super::{collect_rust_files, root};

/// The number of files in the largest import cycle of each crate, where 1 means no cycle. Never
/// raise a limit; lower it when a cycle shrinks.
const CYCLE_FILES_MAX: &[(&str, usize)] = &[
    ("cli/backup", 1),
    ("chaos", 4),
    ("chaos/cluster", 1),
    ("chaos/sim", 4),
    ("cli", 3),
    ("client", 4),
    ("node/health-summary", 1),
    ("node", 5),
    ("node/redis", 5),
    ("node/server", 5),
    ("node/core", 13),
    ("proto/tls", 1),
];

/// A type whose imports are ignored, because many files add their own `impl` blocks to it.
const SHARED_TYPE: &str = "cluster::Cluster";

/// Returns `from` and all modules that it depends on, directly or indirectly.
fn reachable_from(
    from: &RustPath,
    used: &BTreeMap<&RustPath, BTreeSet<RustPath>>,
) -> BTreeSet<RustPath> {
    let (mut reached, mut pending) = (BTreeSet::new(), vec![from]);
    while let Some(module) = pending.pop() {
        if reached.insert(module.clone()) {
            pending.extend(used.get(module).into_iter().flatten());
        }
    }
    reached
}

/// Returns the files of the largest strongly connected component of the import graph.
fn largest_cycle(files: &CrateSymbols) -> Vec<&str> {
    let shared_type = parse_path(SHARED_TYPE);
    let with_dependencies =
        |(module, file)| (module, files.used_modules(module, file, &shared_type));
    let used: BTreeMap<&RustPath, BTreeSet<RustPath>> =
        files.0.iter().map(with_dependencies).collect();
    let with_reachable = |from: &&RustPath| ((*from).clone(), reachable_from(from, &used));
    let reached: BTreeMap<RustPath, BTreeSet<RustPath>> = used.keys().map(with_reachable).collect();
    let cycles = reached.iter().map(|(from, all)| {
        let reaches_back =
            |module: &&RustPath| reached.get(*module).is_some_and(|all| all.contains(from));
        let files = all
            .iter()
            .filter(reaches_back)
            .filter_map(|module| files.0.get(module));
        files.map(|file| file.name.as_str()).collect::<Vec<_>>()
    });
    cycles.max_by_key(Vec::len).unwrap_or_default()
}

/// Parses all files of a crate, except test files.
fn read_crate(name: &str) -> CrateSymbols {
    let directory = root().join(name).join("src");
    let mut files = Vec::new();
    collect_rust_files(&directory, &mut files);
    let read = files.iter().map(|file| {
        let name = file.strip_prefix(&directory).unwrap().to_string_lossy();
        SourceFile::new(&name, &fs::read_to_string(file).unwrap())
    });
    let read: Vec<SourceFile> = read
        .filter(|source| !source.name.contains("tests"))
        .collect();
    CrateSymbols::new(&read)
}

#[test]
fn import_cycles_do_not_grow() {
    for (name, limit) in CYCLE_FILES_MAX {
        let files = read_crate(name);
        let cycle = largest_cycle(&files);
        let (count, files) = (cycle.len(), cycle.join(" "));
        println!("{name}: {count}: {files}");
        assert!(
            count <= *limit,
            "{count} files of {name} form an import cycle, but the limit is {limit}; \
             move the shared items to a file that imports none of these: {files}"
        );
        assert!(
            count == *limit,
            "the largest cycle of {name} has only {count} files: lower its entry in CYCLE_FILES_MAX to {count}"
        );
    }
}

#[test]
fn cycles_follow_definitions_and_not_reexports() {
    let found = |top: &str, low: &str| {
        let files = CrateSymbols::new(&[
            SourceFile::new("lib.rs", "mod top;\nmod low;\nuse top::run;\n"),
            SourceFile::new("top/mod.rs", top),
            SourceFile::new("top/words.rs", "pub struct Word;\n"),
            SourceFile::new("low.rs", low),
        ]);
        largest_cycle(&files).join(" ")
    };
    let top = "mod words;\npub use words::Word;\nuse crate::low;\nfn run() { low::go() }\n";
    assert_eq!(
        found(top, "use crate::top::run;\nfn go() { run() }\n"),
        "low.rs top/mod.rs"
    );
    assert_eq!(
        found(top, "fn go() { super::top::run() }\n"),
        "low.rs top/mod.rs"
    );
    let reexported = found(top, "use crate::top::{Word};\nfn go() {}\n");
    assert!(!reexported.contains(' '), "{reexported}");
}
