//! Checks the references in the documentation.
//!
//! Links in Markdown pages must point to existing files and headings. Paths that the pages and
//! source comments mention must exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Every file and directory of the repository, keyed by its path from the root. The value is the
/// text of a Markdown or Rust file, and is empty for other entries.
type RepositoryFiles = BTreeMap<String, String>;

fn read_repository() -> RepositoryFiles {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut files = RepositoryFiles::new();
    walk(root, "", &mut files);
    files
}

/// Adds the entries of `dir`. Directories without a file are left out: Git does not store them, so
/// a reference to one would pass here and fail in a fresh clone.
fn walk(dir: &Path, prefix: &str, files: &mut RepositoryFiles) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        let file_name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() && !["target", ".git"].contains(&file_name) {
            let count_before = files.len();
            walk(&path, &format!("{prefix}{file_name}/"), files);
            if files.len() == count_before {
                continue;
            }
        }

        let has_text =
            path.is_file() && (has_extension(file_name, "md") || has_extension(file_name, "rs"));
        let text = has_text.then(|| fs::read_to_string(&path).unwrap());
        files.insert(format!("{prefix}{file_name}"), text.unwrap_or_default());
    }
}

fn has_extension(name: &str, extension: &str) -> bool {
    Path::new(name).extension().is_some_and(|e| e == extension)
}

/// Returns the text of a Markdown page without its fenced code blocks.
fn strip_code_blocks(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the link anchors of a page's headings, as GitHub generates them. The second heading with
/// the same name gets the suffix `-1`.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in strip_code_blocks(page)
        .lines()
        .filter(|line| line.starts_with('#'))
    {
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let kept = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        let name: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
        let numbered = (1..).map(|number| format!("{name}-{number}"));
        let mut names = std::iter::once(name.clone()).chain(numbered);
        found.extend(names.find(|name| !found.contains(name)));
    }
    found
}

/// Resolves the relative link `target` on `page` to a path from the repository root.
fn resolve(page: &str, target: &str) -> String {
    let mut parts: Vec<&str> = page.split('/').collect();
    if !target.is_empty() {
        parts.pop();
    }
    for part in target.split('/').filter(|part| !["", "."].contains(part)) {
        if part == ".." {
            parts.pop();
        } else {
            parts.push(part);
        }
    }
    parts.join("/")
}

/// Returns the relative links on `page` whose target file or heading does not exist.
fn dead_links(page: &str, files: &RepositoryFiles) -> Vec<String> {
    let text: String = strip_code_blocks(&files[page])
        .split('`')
        .step_by(2)
        .collect();
    let links = text
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    let dead = links.filter(|link| {
        let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
        let found = files.get(&resolve(page, target));
        let is_valid =
            found.is_some_and(|text| anchor.is_empty() || anchors(text).contains(anchor));
        !is_valid && !link.contains(':')
    });
    dead.map(|link| format!("{page}: {link}")).collect()
}

/// Returns whether an inline code span looks like a path in this repository.
fn is_path(code: &str) -> bool {
    let plain = code
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-{},".contains(c));
    let outside = code.starts_with('/') || code.starts_with("target/");
    plain
        && !outside
        && (code.contains('/') || has_extension(code, "rs") || has_extension(code, "sh"))
}

/// Expands the braces in a path: `a/{b,c}.rs` becomes `a/b.rs` and `a/c.rs`.
fn expand_braces(path: &str) -> Vec<String> {
    let Some((before, rest)) = path.split_once('{') else {
        return vec![path.trim_end_matches('/').to_owned()];
    };
    let (list, after) = rest.split_once('}').unwrap_or((rest, ""));
    let variants = list.split(',').map(|item| format!("{before}{item}{after}"));
    variants.flat_map(|path| expand_braces(&path)).collect()
}

/// Returns the paths mentioned on `page` that are not a suffix of the path of any file or
/// directory.
fn dead_paths(page: &str, files: &RepositoryFiles) -> Vec<String> {
    let text = strip_code_blocks(&files[page]);
    let code = text.split('`').skip(1).step_by(2);
    let mentioned = code.filter(|code| is_path(code)).flat_map(expand_braces);
    let dead = mentioned.filter(|path| {
        let suffix = format!("/{path}");
        !files
            .keys()
            .any(|file| format!("/{file}").ends_with(&suffix))
    });
    dead.map(|path| format!("{page}: {path}")).collect()
}

/// Returns the documentation pages that the comments in `source` cite but that do not exist.
fn dead_citations(source: &str, files: &RepositoryFiles) -> Vec<String> {
    let lines = files[source].lines().map(str::trim_start);
    let comments = lines.filter(|line| line.starts_with("//"));
    let citations = comments.flat_map(|line| line.split("docs/").skip(1));
    let paths = citations.filter_map(|rest| rest.split([' ', '`', '"', ')', ',']).next());
    let pages = paths.map(|path| format!("docs/{}", path.trim_end_matches('.')));
    let dead = pages.filter(|page| has_extension(page, "md") && !files.contains_key(page));
    dead.map(|page| format!("{source}: {page}")).collect()
}

/// Runs `find_dead` on every file that has `extension` and whose path starts with one of
/// `prefixes`. Fails with a list of all dead references.
fn assert_no_dead_references(
    prefixes: &[&str],
    extension: &str,
    find_dead: fn(&str, &RepositoryFiles) -> Vec<String>,
) {
    let files = read_repository();
    let with_extension = files.keys().filter(|name| has_extension(name, extension));
    let chosen =
        with_extension.filter(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    let chosen: Vec<&String> = chosen.collect();
    assert!(chosen.len() > prefixes.len(), "pages and sources are found");
    let found: Vec<String> = chosen
        .iter()
        .flat_map(|name| find_dead(name, &files))
        .collect();
    assert!(found.is_empty(), "lead nowhere:\n{}", found.join("\n"));
}

#[test]
fn markdown_links_point_to_existing_files_and_headings() {
    assert_no_dead_references(
        &["README.md", "ARCHITECTURE.md", "CONTRIBUTING.md", "docs/"],
        "md",
        dead_links,
    );
}

#[test]
fn paths_mentioned_in_internals_docs_exist() {
    assert_no_dead_references(&["ARCHITECTURE.md", "docs/internals/"], "md", dead_paths);
}

#[test]
fn pages_cited_in_source_comments_exist() {
    assert_no_dead_references(&[""], "rs", dead_citations);
}

fn mock_files(texts: &[(&str, &str)]) -> RepositoryFiles {
    let owned = texts
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    owned.collect()
}

#[test]
fn only_links_to_missing_pages_or_headings_are_reported() {
    let links =
        "[a](b.md#two-words-1) [b](../c.rs) [c](#here) [d](https://e.f) `[e](no)`\n# Here\n";
    let bad = "[a](b.md#two) [b](c.rs)\n```\n# Two\n```\n";
    let files = mock_files(&[
        ("docs/good.md", links),
        ("docs/bad.md", bad),
        ("docs/b.md", "# Two `words`\n## Two words?\n"),
        ("c.rs", ""),
    ]);
    assert!(dead_links("docs/good.md", &files).is_empty());
    let found = dead_links("docs/bad.md", &files);
    assert_eq!(found, ["docs/bad.md: b.md#two", "docs/bad.md: c.rs"]);
}

#[test]
fn only_missing_paths_and_citations_are_reported() {
    let page = "`src/{a,b}.rs` `src/` `and/or more` `/metrics`, but `b.rs` and `rc/a.rs`";
    let source =
        "//! See `docs/page.md` and docs/tour.kv, not docs/gone.md.\nlet text = \"docs/x.md\";";
    let files = mock_files(&[("docs/page.md", page), ("src/a.rs", source), ("src", "")]);
    let found = dead_paths("docs/page.md", &files);
    assert_eq!(
        found,
        ["src/b.rs", "b.rs", "rc/a.rs"].map(|path| format!("docs/page.md: {path}"))
    );
    assert_eq!(
        dead_citations("src/a.rs", &files),
        ["src/a.rs: docs/gone.md"]
    );
}
