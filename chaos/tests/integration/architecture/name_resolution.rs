//! Approximate name resolution for the import cycle check: finds the file that defines each name
//! that another file uses.

use std::collections::{BTreeMap, BTreeSet};

use super::layers::SourceFile;

/// The keywords that are followed by the name of a new item.
const ITEM_KEYWORDS: &[&str] = &[
    "const",
    "enum",
    "fn",
    "macro_rules",
    "static",
    "struct",
    "trait",
    "type",
];

/// The segments of a Rust path.
pub(crate) type RustPath = Vec<String>;

/// The names that a file defines, imports and re-exports.
#[derive(Default)]
pub(crate) struct FileSymbols {
    pub(crate) name: String,
    defined: BTreeSet<String>,
    /// The private `use` declarations, as pairs of local name and path.
    imports: Vec<(String, RustPath)>,
    /// The public `use` declarations, as pairs of exported name and path.
    exports: Vec<(String, RustPath)>,
    /// The qualified paths that occur outside `use` declarations.
    paths: Vec<RustPath>,
}

fn is_identifier_char(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

pub(crate) fn parse_path(text: &str) -> RustPath {
    let parts = text.split("::").map(str::trim);
    parts
        .filter(|part| !part.is_empty())
        .map(str::to_owned)
        .collect()
}

/// Appends the local name and full path of each leaf of a `use` tree to `found`.
fn flatten_use_tree(prefix: &[String], tree: &str, found: &mut Vec<(String, RustPath)>) {
    let (head, inner) = tree.split_once('{').unwrap_or((tree, ""));
    let (head, alias) = head.split_once(" as ").unwrap_or((head, ""));
    let mut path = [prefix, &parse_path(head)].concat();
    if inner.is_empty() {
        path.pop_if(|last| last == "self");
        let name = path.last().cloned().unwrap_or_default();
        let alias = Some(alias.trim().to_owned()).filter(|alias| !alias.is_empty());
        found.push((alias.unwrap_or(name), path));
        return;
    }
    let (mut depth, mut part) = (0, String::new());
    for character in inner.chars() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        if depth < 0 || depth == 0 && character == ',' {
            let part = std::mem::take(&mut part);
            if !part.trim().is_empty() {
                flatten_use_tree(&path, part.trim(), found);
            }
        } else {
            part.push(character);
        }
    }
}

impl FileSymbols {
    fn new(source: &SourceFile) -> Self {
        let mut file = Self {
            name: source.name.clone(),
            ..Self::default()
        };
        for statement in source.code.split_inclusive(';') {
            let used = statement.rsplit_once("use ").filter(|(before, tree)| {
                !before.ends_with(is_identifier_char) && !tree.contains(['(', '"', '=', '<'])
            });
            let (code, tree) = used.unwrap_or((statement, ""));
            let line = code.lines().next_back().unwrap_or_default();
            if !tree.is_empty() {
                let all = if line.contains("pub") {
                    &mut file.exports
                } else {
                    &mut file.imports
                };
                flatten_use_tree(&[], tree.trim_end_matches(';'), all);
            }
            file.scan(code);
        }
        file
    }

    /// Records the definitions and qualified paths in `code`.
    fn scan(&mut self, code: &str) {
        let words = code.split(|c| !is_identifier_char(c));
        let words = words.filter(|word| !word.is_empty());
        let pairs = words.clone().zip(words.skip(1));
        let defined = pairs.filter(|(kind, _)| ITEM_KEYWORDS.contains(kind));
        self.defined
            .extend(defined.map(|(_, name)| name.to_owned()));
        let paths = code.split(|c| !is_identifier_char(c) && c != ':');
        let paths = paths.filter(|text| text.contains("::")).map(parse_path);
        self.paths.extend(paths.filter(|path| !path.is_empty()));
    }
}

/// The names that each file of a crate defines, imports and re-exports, keyed by module path.
pub(crate) struct CrateSymbols(pub(crate) BTreeMap<RustPath, FileSymbols>);

impl CrateSymbols {
    pub(crate) fn new(sources: &[SourceFile]) -> Self {
        let files = sources.iter().map(|source| {
            let module = source.name.trim_end_matches(".rs").replace('/', "::");
            let mut module = parse_path(&module);
            module.pop_if(|last| last == "mod" || last == "lib");
            (module, FileSymbols::new(source))
        });
        Self(files.collect())
    }

    /// Converts a path that is used in `module` to a path from the crate root. Returns `None` for a
    /// path outside the crate.
    fn to_absolute(&self, module: &[String], path: &[String]) -> Option<RustPath> {
        let (first, rest) = path.split_first()?;
        match first.as_str() {
            "crate" => Some(rest.to_vec()),
            "self" => Some([module, rest].concat()),
            "super" => {
                let parent = module.split_last()?.1;
                if rest.first().is_some_and(|next| next == "super") {
                    return self.to_absolute(parent, rest);
                }
                Some([parent, rest].concat())
            }
            _ => {
                let path = [module, path].concat();
                let child = path.get(..=module.len())?;
                self.0.contains_key(child).then_some(path)
            }
        }
    }

    /// Returns the module that defines the item at `path`, following re-exports. Returns `None` if
    /// the item is itself a module.
    fn defining_module(&self, path: &[String]) -> Option<RustPath> {
        let is_module = self.0.contains_key(path);
        let mut parts = (0..path.len()).rev().map(|depth| path.split_at(depth));
        let (module, rest) = parts.find(|(module, _)| self.0.contains_key(*module))?;
        let (file, name) = (self.0.get(module)?, rest.first()?);
        let follow_reexport = || {
            let all = file.exports.iter().chain(&file.imports);
            let mut named =
                all.filter(|(alias, from)| alias == name && from.as_slice() != [name.clone()]);
            let from = self.to_absolute(module, &named.next()?.1)?;
            (from != path).then(|| self.defining_module(&from))?
        };
        if file.defined.contains(name) {
            return Some(module.to_vec());
        }
        follow_reexport().or_else(|| (!is_module).then(|| module.to_vec()))
    }

    /// Returns the other modules that define the names that a file uses. Paths that start with
    /// `ignored` are skipped.
    pub(crate) fn used_modules(
        &self,
        module: &RustPath,
        file: &FileSymbols,
        ignored: &RustPath,
    ) -> BTreeSet<RustPath> {
        let imported = file.imports.iter().map(|(_, path)| path.clone());
        let qualified = file.paths.iter().map(|path| {
            let (first, rest) = path.split_first().unwrap();
            let known = file.imports.iter().find(|(name, _)| name == first);
            known.map_or_else(|| path.clone(), |(_, from)| [from, rest].concat())
        });
        let all = imported.chain(qualified);
        let all = all.filter_map(|path| self.to_absolute(module, &path));
        let all = all.filter(|path| !path.starts_with(ignored));
        let all = all.filter_map(|path| self.defining_module(&path));
        all.filter(|target| target != module).collect()
    }
}
