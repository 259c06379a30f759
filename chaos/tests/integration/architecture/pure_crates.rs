//! Checks that the crates that must be pure, listed in `PURE_CRATES`, use no I/O and no source of
//! nondeterminism.

use std::fs;

use super::{collect_rust_files, dependencies, root};

/// The crates that must not use clocks, threads, sockets, an async runtime or unseeded randomness.
const PURE_CRATES: &[&str] = &["node/core", "node/causal", "cli/backup"];

/// Identifiers that indicate I/O or nondeterminism, and so must not occur in the code of the crates
/// in `PURE_CRATES`.
const FORBIDDEN_WORDS: &[&str] = &[
    "tokio",
    "Instant",
    "SystemTime",
    "std::thread",
    "thread::",
    "std::net",
    "HashMap",
    "HashSet",
    "rand::rng",
    "thread_rng",
    "std::env",
    "std::fs",
    "std::process",
    "OsRng",
    "getrandom",
    ".await",
];

/// Crates that bring I/O or nondeterminism, and so must not be dependencies of the crates in
/// `PURE_CRATES`.
const FORBIDDEN_CRATES: &[&str] = &[
    "tokio",
    "tonic",
    "futures",
    "async-trait",
    "getrandom",
    "mio",
    "socket2",
    "chrono",
];

/// Lists the lines of `text` that contain one of `FORBIDDEN_WORDS` outside a comment.
fn violations(file: &str, text: &str) -> Vec<String> {
    let code = text
        .lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"));
    let found = code.filter_map(|(number, line)| {
        let line = line.split("//").next().unwrap_or(line);
        let word = FORBIDDEN_WORDS
            .iter()
            .find(|word| contains_word(line, word))?;
        Some(format!("{file}:{}: {word}: {}", number + 1, line.trim()))
    });
    found.collect()
}

/// Returns whether `line` contains `word`, other than as part of a longer identifier.
fn contains_word(line: &str, word: &str) -> bool {
    line.match_indices(word).any(|(at, _)| {
        let before = line.get(..at).and_then(|before| before.chars().next_back());
        let after = line
            .get(at + word.len()..)
            .and_then(|after| after.chars().next());
        let is_identifier_char =
            |c: Option<char>| c.is_some_and(|c| c.is_alphanumeric() || c == '_');
        !(is_identifier_char(before) && word.starts_with(char::is_alphanumeric)
            || is_identifier_char(after) && word.ends_with(char::is_alphanumeric))
    })
}

#[test]
fn pure_crates_use_no_clock_thread_socket_runtime_or_unseeded_randomness() {
    let mut found = Vec::new();
    for name in PURE_CRATES {
        let mut files = Vec::new();
        collect_rust_files(&root().join(name).join("src"), &mut files);
        assert!(!files.is_empty(), "no source files found in {name}");
        for file in files {
            let text = fs::read_to_string(&file).unwrap();
            found.extend(violations(&file.display().to_string(), &text));
        }
    }
    assert!(
        found.is_empty(),
        "forbidden words in pure crates:\n{}",
        found.join("\n")
    );
}

#[test]
fn pure_crates_have_no_forbidden_dependencies() {
    for name in PURE_CRATES {
        for dependency in dependencies(name, &["dependencies", "build-dependencies"]) {
            assert!(
                !FORBIDDEN_CRATES.contains(&dependency.as_str()),
                "{name} must not depend on {dependency}"
            );
        }
    }
}

#[test]
fn a_forbidden_word_is_found_in_code_and_not_in_comments_or_longer_words() {
    assert_eq!(violations("f", "let t = Instant::now();").len(), 1);
    assert_eq!(violations("f", "use std::collections::HashMap;").len(), 1);
    assert_eq!(violations("f", "let mut rng = rand::rng();").len(), 1);
    assert!(violations("f", "// no Instant here\nlet x = 1; // nor SystemTime").is_empty());
    assert!(violations("f", "use rand::rngs::StdRng;").is_empty());
}
