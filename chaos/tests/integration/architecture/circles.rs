//! Circles of files: one uses a name of another, which uses, by way of others, a name of the first.
//!
//! A name counts where it is defined, whoever hands it on. Methods are not seen.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;

use super::names::{Files, Path, path};
use super::rooms::Source;
use super::{root, sources};

/// The largest circle of each crate, in files; one file is none.
const LARGEST: &[(&str, usize)] = &[
    ("cli/backup", 1),
    ("chaos", 4),
    ("cli", 3),
    ("client", 5),
    ("node/health-summary", 1),
    ("node", 5),
    ("node/core", 13),
    ("proto/tls", 1),
];

/// What many files each write a part of, and so name.
const WHOLE: &str = "sim::world::World";

/// Whom a module reaches, by way of however many others.
fn reached(from: &Path, used: &BTreeMap<&Path, BTreeSet<Path>>) -> BTreeSet<Path> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        if reached.insert(module.clone()) {
            next.extend(used.get(module).into_iter().flatten());
        }
    }
    reached
}

/// The files of the largest circle: all of them reach one another.
fn largest_circle(files: &Files) -> Vec<&str> {
    let whole = path(WHOLE);
    let of = |(module, file)| (module, files.used(module, file, &whole));
    let used: BTreeMap<&Path, BTreeSet<Path>> = files.0.iter().map(of).collect();
    let of = |from: &&Path| ((*from).clone(), reached(from, &used));
    let reached: BTreeMap<Path, BTreeSet<Path>> = used.keys().map(of).collect();
    let circles = reached.iter().map(|(from, all)| {
        let reaches = |one: &&Path| reached.get(*one).is_some_and(|all| all.contains(from));
        let files = all
            .iter()
            .filter(reaches)
            .filter_map(|one| files.0.get(one));
        files.map(|file| file.name.as_str()).collect::<Vec<_>>()
    });
    circles.max_by_key(Vec::len).unwrap_or_default()
}

fn files(of: &str) -> Files {
    let folder = root().join(of).join("src");
    let mut files = Vec::new();
    sources(&folder, &mut files);
    let read = files.iter().map(|file| {
        let name = file.strip_prefix(&folder).unwrap().to_string_lossy();
        Source::new(&name, &fs::read_to_string(file).unwrap())
    });
    let read: Vec<Source> = read
        .filter(|source| !source.name.contains("tests"))
        .collect();
    Files::new(&read)
}

#[test]
fn circles_of_files_only_become_smaller() {
    for (name, held) in LARGEST {
        let files = files(name);
        let circle = largest_circle(&files);
        let (count, files) = (circle.len(), circle.join(" "));
        println!("{name}: {count}: {files}");
        assert!(
            count <= *held,
            "{count} files of {name} use one another in a circle, and {held} are held: \
             move what they share to a file that uses none of them: {files}"
        );
        assert!(
            count == *held,
            "only {count} files of {name} are left in a circle: lower LARGEST to that"
        );
    }
}

#[test]
fn a_circle_is_of_the_files_that_define_what_is_used() {
    let found = |top: &str, low: &str| {
        let files = Files::new(&[
            Source::new("lib.rs", "mod top;\nmod low;\nuse top::run;\n"),
            Source::new("top/mod.rs", top),
            Source::new("top/words.rs", "pub struct Word;\n"),
            Source::new("low.rs", low),
        ]);
        largest_circle(&files).join(" ")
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
    let handed_on = found(top, "use crate::top::{Word};\nfn go() {}\n");
    assert!(!handed_on.contains(' '), "{handed_on}");
}
