//! Checks that each layer of `meridian-core` imports only from lower layers. A layer is a top-level
//! module of `node/core/src`.

use std::fs;

use super::{collect_rust_files, root};

/// The layers (top-level modules) of `meridian-core`, lowest first. A layer may import only from
/// those that are listed before it.
const LAYERS: &[&str] = &[
    "marks",
    "ids",
    "time",
    "limits",
    "error",
    "catalog",
    "config",
    "api",
    "collections",
    "pulses",
    "node_context",
    "tracker",
    "store",
    "indexes",
    "log",
    "shard",
    "control",
    "consensus",
    "replication",
    "leader",
    "replica",
    "requests",
    "membership",
    "reads",
    "transactions",
    "leases",
    "mirror",
    "scrub",
    "erasure",
    "local_reads",
    "quorum_recovery",
    "cancel_waiters",
    "core",
    "recovery_steps",
    "salvage",
    "turn",
    "timers",
    "audit",
    "format",
    "format_samples",
    "scripted",
    "lib",
];

/// Types that any layer of `meridian-core` may import, because many layers add their own `impl`
/// blocks to them.
const SHARED_TYPES: &[&str] = &["crate::core::Core", "crate::node_context::NodeContext"];

/// A source file, reduced to its production code.
pub(crate) struct SourceFile {
    /// The top-level module that contains the file.
    pub(crate) layer: String,
    /// The path of the file, relative to the crate's `src` directory.
    pub(crate) name: String,
    /// The text without comments and test code. Line numbers are preserved.
    pub(crate) code: String,
}

impl SourceFile {
    pub(crate) fn new(name: &str, text: &str) -> Self {
        let layer = name.split('/').next().unwrap().trim_end_matches(".rs");
        let code = text.lines().map(|line| line.split("//").next().unwrap());
        Self {
            layer: layer.to_owned(),
            name: name.to_owned(),
            code: without_tests(code).join("\n"),
        }
    }

    /// Returns whether this file's top-level module comes before `layer` in `LAYERS`, and so must
    /// not depend on it.
    pub(crate) fn is_below(&self, layer: &str) -> bool {
        let position = |name: &str| LAYERS.iter().position(|layer| *layer == name);
        position(layer) > position(&self.layer)
    }
}

/// Replaces the lines of each top-level `#[cfg(test)]` item with empty lines.
fn without_tests<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut in_test_item = false;
    let kept = lines.map(|line| {
        in_test_item |= line == "#[cfg(test)]";
        let ends_item = line.ends_with([';', '}']) && !line.starts_with('#');
        let kept = if in_test_item { "" } else { line };
        in_test_item &= line.starts_with(' ') || !ends_item;
        kept
    });
    kept.collect()
}

/// Reads all source files of `meridian-core`, except test files.
pub(crate) fn core_sources() -> Vec<SourceFile> {
    read_sources("node/core")
}

/// Reads all source files of the crate in `directory`, except test files.
pub(crate) fn read_sources(directory: &str) -> Vec<SourceFile> {
    let directory = root().join(directory).join("src");
    let mut files = Vec::new();
    collect_rust_files(&directory, &mut files);
    files.sort();
    let read = files.iter().map(|file| {
        let name = file.strip_prefix(&directory).unwrap().to_string_lossy();
        SourceFile::new(&name, &fs::read_to_string(file).unwrap())
    });
    read.filter(|source| !source.name.contains("/tests") && !source.name.ends_with("_tests.rs"))
        .collect()
}

/// Returns the paths that a file imports from higher layers: top-level modules that come after its
/// own in `LAYERS`.
fn upward_imports(source: &SourceFile) -> Vec<String> {
    let paths = source.code.match_indices("crate::").filter_map(|(at, _)| {
        let path = source.code.get(at..)?.chars();
        let path: String = path.take_while(|c| is_path_char(*c)).collect();
        let is_upward = source.is_below(path.split("::").nth(1)?);
        (is_upward && !SHARED_TYPES.contains(&path.as_str())).then_some(path)
    });
    paths.collect()
}

fn is_path_char(character: char) -> bool {
    character.is_alphanumeric() || "_:".contains(character)
}

#[test]
fn core_layers_import_only_from_lower_layers() {
    let mut found = Vec::new();
    for source in core_sources() {
        let SourceFile { layer, name, .. } = &source;
        assert!(
            LAYERS.contains(&layer.as_str()),
            "module {layer} is missing from LAYERS"
        );
        let imports = upward_imports(&source).into_iter();
        found.extend(imports.map(|path| format!("{name}: {path}")));
    }
    assert!(
        found.is_empty(),
        "imports from higher layers:\n{}",
        found.join("\n")
    );
}

#[test]
fn only_imports_from_higher_layers_are_reported() {
    let found = |layer: &str, text: &str| upward_imports(&SourceFile::new(layer, text)).len();
    assert_eq!(found("shard", "use crate::mirror::{codec, serve};"), 1);
    assert_eq!(found("shard", "let x = crate::reads::serve(y);"), 1);
    assert_eq!(found("shard", "use crate::core::Core;"), 0);
    assert_eq!(found("shard", "use crate::core::{self, Core};"), 1);
    assert_eq!(found("shard", "use crate::consensus::Group;"), 1);
    assert_eq!(found("consensus", "use crate::leader::LeaderState;"), 1);
    assert_eq!(
        found("mirror", "use crate::shard::Locks; // crate::core::x"),
        0
    );
    assert_eq!(
        found("api", "#[cfg(test)]\nmod tests { use crate::core::x; }"),
        0
    );
    let inline_module = "#[cfg(test)]\nmod tests {\n    use crate::core::x;\n}\n";
    let file_module = "#[cfg(test)]\nmod tests;\n";
    for tests in [inline_module, file_module] {
        assert_eq!(found("api", &format!("{tests}use crate::core::x;")), 1);
        assert_eq!(found("api", tests), 0);
    }
}
