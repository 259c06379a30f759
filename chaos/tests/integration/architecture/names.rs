//! Which file defines a name that another one uses. Good for what rustfmt leaves, and without a compiler's help.

use std::collections::{BTreeMap, BTreeSet};

use super::rooms::Source;

const DEFINE: &[&str] = &[
    "const",
    "enum",
    "fn",
    "macro_rules",
    "static",
    "struct",
    "trait",
    "type",
];

pub(crate) type Path = Vec<String>;

/// A file by what it defines, what it brings into scope, and which paths it has beside.
#[derive(Default)]
pub(crate) struct File {
    pub(crate) name: String,
    defined: BTreeSet<String>,
    /// By the name that each has here.
    imports: Vec<(String, Path)>,
    exports: Vec<(String, Path)>,
    paths: Vec<Path>,
}

fn is_of_word(character: char) -> bool {
    character.is_alphanumeric() || character == '_'
}

pub(crate) fn path(text: &str) -> Path {
    let parts = text.split("::").map(str::trim);
    parts
        .filter(|part| !part.is_empty())
        .map(str::to_owned)
        .collect()
}

/// The names of a `use`, each with its path.
fn leaves(before: &[String], tree: &str, found: &mut Vec<(String, Path)>) {
    let (head, inner) = tree.split_once('{').unwrap_or((tree, ""));
    let (head, alias) = head.split_once(" as ").unwrap_or((head, ""));
    let mut path = [before, &path(head)].concat();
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
                leaves(&path, part.trim(), found);
            }
        } else {
            part.push(character);
        }
    }
}

impl File {
    fn new(source: &Source) -> Self {
        let mut file = Self {
            name: source.name.clone(),
            ..Self::default()
        };
        for statement in source.code.split_inclusive(';') {
            let used = statement.rsplit_once("use ").filter(|(before, tree)| {
                !before.ends_with(is_of_word) && !tree.contains(['(', '"', '=', '<'])
            });
            let (code, tree) = used.unwrap_or((statement, ""));
            let line = code.lines().next_back().unwrap_or_default();
            if !tree.is_empty() {
                let all = if line.contains("pub") {
                    &mut file.exports
                } else {
                    &mut file.imports
                };
                leaves(&[], tree.trim_end_matches(';'), all);
            }
            file.read(code);
        }
        file
    }

    fn read(&mut self, code: &str) {
        let words = code.split(|c| !is_of_word(c));
        let words = words.filter(|word| !word.is_empty());
        let pairs = words.clone().zip(words.skip(1));
        let defined = pairs.filter(|(kind, _)| DEFINE.contains(kind));
        self.defined
            .extend(defined.map(|(_, name)| name.to_owned()));
        let paths = code.split(|c| !is_of_word(c) && c != ':');
        self.paths
            .extend(paths.filter(|text| text.contains("::")).map(path));
    }
}

/// The files of a crate, by their modules.
pub(crate) struct Files(pub(crate) BTreeMap<Path, File>);

impl Files {
    pub(crate) fn new(sources: &[Source]) -> Self {
        let files = sources.iter().map(|source| {
            let module = source.name.trim_end_matches(".rs").replace('/', "::");
            let mut module = path(&module);
            module.pop_if(|last| last == "mod" || last == "lib");
            (module, File::new(source))
        });
        Self(files.collect())
    }

    /// A path as the crate's root has it, if it is one of this crate.
    fn absolute(&self, module: &[String], path: &[String]) -> Option<Path> {
        let (first, rest) = path.split_first()?;
        match first.as_str() {
            "crate" => Some(rest.to_vec()),
            "self" => Some([module, rest].concat()),
            "super" => {
                let above = module.split_last()?.1;
                if rest.first().is_some_and(|next| next == "super") {
                    return self.absolute(above, rest);
                }
                Some([above, rest].concat())
            }
            _ => {
                let path = [module, path].concat();
                let child = path.get(..=module.len())?;
                self.0.contains_key(child).then_some(path)
            }
        }
    }

    /// The module whose file defines what a path names; nothing for a module.
    fn home(&self, path: &[String]) -> Option<Path> {
        let is_module = self.0.contains_key(path);
        let mut parts = (0..path.len()).rev().map(|depth| path.split_at(depth));
        let (module, rest) = parts.find(|(module, _)| self.0.contains_key(*module))?;
        let (file, name) = (self.0.get(module)?, rest.first()?);
        let handed_on = || {
            let all = file.exports.iter().chain(&file.imports);
            let mut named =
                all.filter(|(alias, from)| alias == name && from.as_slice() != [name.clone()]);
            let from = self.absolute(module, &named.next()?.1)?;
            (from != path).then(|| self.home(&from))?
        };
        if file.defined.contains(name) {
            return Some(module.to_vec());
        }
        handed_on().or_else(|| (!is_module).then(|| module.to_vec()))
    }

    /// The modules whose names a file uses, but for one name and what is in it.
    pub(crate) fn used(&self, module: &Path, file: &File, whole: &Path) -> BTreeSet<Path> {
        let imported = file.imports.iter().map(|(_, path)| path.clone());
        let beside = file.paths.iter().map(|path| {
            let (first, rest) = path.split_first().unwrap();
            let known = file.imports.iter().find(|(name, _)| name == first);
            known.map_or_else(|| path.clone(), |(_, from)| [from, rest].concat())
        });
        let all = imported.chain(beside);
        let all = all.filter_map(|path| self.absolute(module, &path));
        let all = all.filter(|path| !path.starts_with(whole));
        let all = all.filter_map(|path| self.home(&path));
        all.filter(|home| home != module).collect()
    }
}
