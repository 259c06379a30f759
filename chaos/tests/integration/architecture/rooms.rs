//! Which room of the core may import from which.

use std::fs;

use super::{root, sources};

/// The rooms of the core, from the ground up: each imports only from those before it.
const ROOMS: &[&str] = &[
    "ids",
    "time",
    "limits",
    "error",
    "catalog",
    "config",
    "api",
    "node",
    "desk",
    "store",
    "log",
    "shard",
    "control",
    "consensus",
    "replication",
    "lead",
    "replica",
    "calls",
    "membership",
    "reads",
    "transactions",
    "leases",
    "mirror",
    "ending",
    "core",
    "turn",
    "timers",
    "lib",
];

/// What rooms are put together to. A room writes its own part of them, and so names them.
const WHOLES: &[&str] = &["crate::core::Core", "crate::node::Node"];

/// A file of the core.
pub(crate) struct Source {
    pub(crate) room: String,
    pub(crate) name: String,
    /// What is compiled into a node: without comments and tests, on the lines where it stands.
    pub(crate) code: String,
}

impl Source {
    pub(crate) fn new(name: &str, text: &str) -> Self {
        let room = name.split('/').next().unwrap().trim_end_matches(".rs");
        let code = text.lines().map(|line| line.split("//").next().unwrap());
        Self {
            room: room.to_owned(),
            name: name.to_owned(),
            code: without_tests(code).join("\n"),
        }
    }

    /// Whether a room stands above the one of this file.
    pub(crate) fn is_below(&self, room: &str) -> bool {
        let place = |name: &str| ROOMS.iter().position(|room| *room == name);
        place(room) > place(&self.room)
    }
}

/// The lines, those empty that are compiled for tests alone: an item after `#[cfg(test)]`, as rustfmt leaves it.
fn without_tests<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut of_test = false;
    let kept = lines.map(|line| {
        of_test |= line == "#[cfg(test)]";
        let ends = line.ends_with([';', '}']) && !line.starts_with('#');
        let kept = if of_test { "" } else { line };
        of_test &= line.starts_with(' ') || !ends;
        kept
    });
    kept.collect()
}

/// Every file of the core but those of tests.
pub(crate) fn core() -> Vec<Source> {
    let core = root().join("node/core/src");
    let mut files = Vec::new();
    sources(&core, &mut files);
    files.sort();
    let read = files.iter().map(|file| {
        let name = file.strip_prefix(&core).unwrap().to_string_lossy();
        Source::new(&name, &fs::read_to_string(file).unwrap())
    });
    read.filter(|source| !source.name.contains("/tests"))
        .collect()
}

/// What a file imports from rooms above its own.
fn imported_from_above(source: &Source) -> Vec<String> {
    let names = source.code.match_indices("crate::").filter_map(|(at, _)| {
        let path = source.code.get(at..)?.chars();
        let path: String = path.take_while(|c| is_of_path(*c)).collect();
        let above = source.is_below(path.split("::").nth(1)?);
        (above && !WHOLES.contains(&path.as_str())).then_some(path)
    });
    names.collect()
}

fn is_of_path(character: char) -> bool {
    character.is_alphanumeric() || "_:".contains(character)
}

#[test]
fn rooms_of_the_core_import_only_from_those_below_them() {
    let mut found = Vec::new();
    for source in core() {
        let Source { room, name, .. } = &source;
        assert!(
            ROOMS.contains(&room.as_str()),
            "{room} has no place in the order"
        );
        let above = imported_from_above(&source).into_iter();
        found.extend(above.map(|path| format!("{name}: {path}")));
    }
    assert!(found.is_empty(), "from rooms above:\n{}", found.join("\n"));
}

#[test]
fn an_import_from_above_is_found_and_one_from_below_is_not() {
    let found = |room: &str, text: &str| imported_from_above(&Source::new(room, text)).len();
    assert_eq!(found("shard", "use crate::mirror::{Cut, Order};"), 1);
    assert_eq!(found("shard", "let x = crate::reads::serve(y);"), 1);
    assert_eq!(found("shard", "use crate::core::Core;"), 0);
    assert_eq!(found("shard", "use crate::core::{Core, Pace};"), 1);
    assert_eq!(found("shard", "use crate::consensus::Group;"), 1);
    assert_eq!(found("consensus", "use crate::lead::Lead;"), 1);
    assert_eq!(
        found("mirror", "use crate::shard::versions; // crate::core::x"),
        0
    );
    assert_eq!(
        found("api", "#[cfg(test)]\nmod tests { use crate::core::x; }"),
        0
    );
    let before = "#[cfg(test)]\nmod tests {\n    use crate::core::x;\n}\n";
    let named = "#[cfg(test)]\nmod tests;\n";
    for before in [before, named] {
        assert_eq!(found("api", &format!("{before}use crate::core::x;")), 1);
        assert_eq!(found("api", before), 0);
    }
}
