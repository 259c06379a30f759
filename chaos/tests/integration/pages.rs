//! Checks the references in the documentation.
//!
//! Links in Markdown pages must point to existing files and headings. Paths that the pages and
//! source comments mention must exist.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Every file and directory of the repository, keyed by its path from the root. The value is the
/// text of a Markdown or Rust file, and is empty for other entries.
type Files = BTreeMap<String, String>;

fn repository() -> Files {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut files = Files::new();
    walk(root, "", &mut files);
    files
}

fn walk(folder: &Path, name: &str, files: &mut Files) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let last = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() && !["target", ".git"].contains(&last) {
            walk(&path, &format!("{name}{last}/"), files);
        }
        let has_text = path.is_file() && (is_a(last, "md") || is_a(last, "rs"));
        let text = has_text.then(|| fs::read_to_string(&path).unwrap());
        files.insert(format!("{name}{last}"), text.unwrap_or_default());
    }
}

fn is_a(name: &str, extension: &str) -> bool {
    Path::new(name).extension().is_some_and(|e| e == extension)
}

/// Returns the text of a Markdown page without its fenced code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the link anchors of a page's headings, as GitHub generates them. The second heading with
/// the same name gets the suffix `-1`.
fn anchors(page: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for line in prose(page).lines().filter(|line| line.starts_with('#')) {
        let heading = line.trim_start_matches('#').trim().to_lowercase();
        let kept = heading
            .chars()
            .filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        let name: String = kept.map(|c| if c == ' ' { '-' } else { c }).collect();
        let again = (1..).map(|number| format!("{name}-{number}"));
        let mut names = std::iter::once(name.clone()).chain(again);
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
fn dead_links(page: &str, files: &Files) -> Vec<String> {
    let text: String = prose(&files[page]).split('`').step_by(2).collect();
    let links = text
        .split("](")
        .skip(1)
        .filter_map(|rest| rest.split(')').next());
    let dead = links.filter(|link| {
        let (target, anchor) = link.split_once('#').unwrap_or((link, ""));
        let found = files.get(&resolve(page, target));
        let leads = found.is_some_and(|text| anchor.is_empty() || anchors(text).contains(anchor));
        !leads && !link.contains(':')
    });
    dead.map(|link| format!("{page}: {link}")).collect()
}

/// Returns whether an inline code span looks like a path in this repository.
fn is_path(code: &str) -> bool {
    let plain = code
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/._-{},".contains(c));
    let outside = code.starts_with('/') || code.starts_with("target/");
    plain && !outside && (code.contains('/') || is_a(code, "rs") || is_a(code, "sh"))
}

/// Expands the braces in a path: `a/{b,c}.rs` becomes `a/b.rs` and `a/c.rs`.
fn expanded(path: &str) -> Vec<String> {
    let Some((before, rest)) = path.split_once('{') else {
        return vec![path.trim_end_matches('/').to_owned()];
    };
    let (list, after) = rest.split_once('}').unwrap_or((rest, ""));
    let each = list.split(',').map(|one| format!("{before}{one}{after}"));
    each.flat_map(|path| expanded(&path)).collect()
}

/// Returns the paths mentioned on `page` that are not a suffix of the path of any file or
/// directory.
fn dead_paths(page: &str, files: &Files) -> Vec<String> {
    let text = prose(&files[page]);
    let code = text.split('`').skip(1).step_by(2);
    let named = code.filter(|code| is_path(code)).flat_map(expanded);
    let dead = named.filter(|path| {
        let end = format!("/{path}");
        !files.keys().any(|file| format!("/{file}").ends_with(&end))
    });
    dead.map(|path| format!("{page}: {path}")).collect()
}

/// Returns the documentation pages that the comments in `source` cite but that do not exist.
fn dead_citations(source: &str, files: &Files) -> Vec<String> {
    let lines = files[source].lines().map(str::trim_start);
    let comments = lines.filter(|line| line.starts_with("//"));
    let named = comments.flat_map(|line| line.split("docs/").skip(1));
    let paths = named.filter_map(|rest| rest.split([' ', '`', '"', ')', ',']).next());
    let pages = paths.map(|path| format!("docs/{}", path.trim_end_matches('.')));
    let dead = pages.filter(|page| is_a(page, "md") && !files.contains_key(page));
    dead.map(|page| format!("{source}: {page}")).collect()
}

/// Runs `find_dead` on every file that has `extension` and whose path starts with one of
/// `prefixes`. Fails with a list of all dead references.
fn check(places: &[&str], extension: &str, dead: fn(&str, &Files) -> Vec<String>) {
    let files = repository();
    let named = files.keys().filter(|name| is_a(name, extension));
    let chosen = named.filter(|name| places.iter().any(|place| name.starts_with(place)));
    let chosen: Vec<&String> = chosen.collect();
    assert!(chosen.len() > places.len(), "pages and sources are found");
    let found: Vec<String> = chosen.iter().flat_map(|name| dead(name, &files)).collect();
    assert!(found.is_empty(), "lead nowhere:\n{}", found.join("\n"));
}

#[test]
fn links_of_pages_lead_to_files_and_headings() {
    check(&["README.md", "ARCHITECTURE.md", "docs/"], "md", dead_links);
}

#[test]
fn paths_that_pages_on_the_design_name_exist() {
    check(&["ARCHITECTURE.md", "docs/internals/"], "md", dead_paths);
}

#[test]
fn pages_that_sources_cite_exist() {
    check(&[""], "rs", dead_citations);
}

fn files(texts: &[(&str, &str)]) -> Files {
    let owned = texts
        .iter()
        .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
    owned.collect()
}

#[test]
fn a_link_to_no_page_or_heading_is_found_and_a_good_one_is_not() {
    let links =
        "[a](b.md#two-words-1) [b](../c.rs) [c](#here) [d](https://e.f) `[e](no)`\n# Here\n";
    let bad = "[a](b.md#two) [b](c.rs)\n```\n# Two\n```\n";
    let files = files(&[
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
fn a_path_or_citation_of_nothing_is_found_and_a_good_one_is_not() {
    let page = "`src/{a,b}.rs` `src/` `and/or more` `/metrics`, but `b.rs` and `rc/a.rs`";
    let source =
        "//! See `docs/page.md` and docs/tour.kv, not docs/gone.md.\nlet text = \"docs/x.md\";";
    let files = files(&[("docs/page.md", page), ("src/a.rs", source), ("src", "")]);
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
