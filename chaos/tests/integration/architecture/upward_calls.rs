//! Limits the number of method calls from a layer (top-level module) of `meridian-core` to a higher
//! layer.
//!
//! Many layers add `impl` blocks to `Core` and `NodeContext`. A method in such a block can call a
//! method that another layer defines without importing anything, so the import check in `layers.rs`
//! does not see the dependency.

use std::collections::{BTreeMap, BTreeSet};

use super::layers::{SourceFile, core_sources};

/// The current number of calls from a layer of `meridian-core` to methods that a higher layer
/// defines. Never raise it; lower it when you remove such a call.
const UPWARD_CALLS_MAX: usize = 22;

/// The source text that can precede a method name in a call, such as `self.`, each with the type of
/// the call's receiver. `None` means the type of the enclosing `impl` block.
const RECEIVERS: &[(&str, Option<&str>)] = &[
    ("self.", None),
    ("self.node.", Some("NodeContext")),
    ("Self::", None),
    ("Core::", Some("Core")),
    ("Group::", Some("Group")),
    ("NodeContext::", Some("NodeContext")),
    ("core.", Some("Core")),
    ("group.", Some("Group")),
];

/// Method names that standard library types also have. Calls to them on a variable are not counted,
/// because the variable's type is only guessed from its name: `group` may be a standard collection
/// instead of a `Group`.
const STD_METHODS: &[&str] = &[
    "collect", "contains", "drain", "extend", "get", "insert", "is_empty", "iter", "len", "next",
    "push", "read", "remove", "retain", "send", "take", "write",
];

/// A line of source code, joined with the following lines that continue its method chain.
struct LogicalLine {
    number: usize,
    /// The type of the enclosing `impl` block.
    owner: String,
    code: String,
}

/// Splits a file into logical lines. A method chain that spans several lines becomes one line.
fn logical_lines(source: &SourceFile) -> Vec<LogicalLine> {
    let mut lines: Vec<LogicalLine> = Vec::new();
    let mut owner = "";
    for (at, line) in source.code.lines().enumerate() {
        let code = line.trim();
        if line.starts_with(|first: char| !first.is_whitespace()) {
            owner = code
                .trim_end_matches(" {")
                .rsplit([' ', ':'])
                .next()
                .unwrap();
        }
        match lines.last_mut() {
            Some(last) if code.is_empty() || code.starts_with('.') => last.code.push_str(code),
            _ => lines.push(LogicalLine {
                number: at + 1,
                owner: owner.to_owned(),
                code: code.to_owned(),
            }),
        }
    }
    lines
}

/// Returns the identifier at the start of `text`.
fn leading_identifier(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    text.get(..end.unwrap_or(text.len())).unwrap()
}

/// Maps a method name to its definitions. Each is a pair of the type that has the method and the
/// layer that defines it.
type MethodDefinitions = BTreeMap<String, BTreeSet<(String, String)>>;

fn index_methods(sources: &[SourceFile]) -> MethodDefinitions {
    let mut methods = MethodDefinitions::new();
    for source in sources {
        for line in logical_lines(source) {
            if let Some((_, defined)) = line.code.split_once("fn ") {
                let definitions = methods
                    .entry(leading_identifier(defined).to_owned())
                    .or_default();
                definitions.insert((line.owner, source.layer.clone()));
            }
        }
    }
    methods
}

/// A method call, or a path that refers to a method.
struct MethodCall<'a> {
    owner: &'a str,
    name: &'a str,
    /// Whether the receiver's type, `owner`, was guessed from the name of a variable or field, and
    /// so may be wrong.
    is_variable: bool,
}

fn find_calls(line: &LogicalLine) -> Vec<MethodCall<'_>> {
    let calls = RECEIVERS.iter().flat_map(|(receiver, owner)| {
        let names = called_methods(&line.code, receiver);
        names.map(|name| MethodCall {
            owner: owner.unwrap_or(&line.owner),
            name,
            is_variable: owner.is_some() && receiver.ends_with('.'),
        })
    });
    calls.collect()
}

/// Returns the names of the methods that `code` calls on `receiver`.
fn called_methods<'a>(code: &'a str, receiver: &'a str) -> impl Iterator<Item = &'a str> {
    code.match_indices(receiver).filter_map(move |(at, _)| {
        let (before, call) = code.split_at(at);
        let call = call.strip_prefix(receiver)?;
        let name = leading_identifier(call);
        let starts_word = !before.ends_with(|c: char| c.is_alphanumeric() || c == '_');
        // A path counts even without parentheses, as in `map(Group::term)`. After a dot, a name
        // without them is a field.
        let is_method = receiver.ends_with(':') || call.strip_prefix(name)?.starts_with(['(', ':']);
        (starts_word && is_method).then_some(name)
    })
}

/// Returns the layer that defines the called method, if it is unambiguously a method of `Core`,
/// `Group` or `NodeContext`.
fn defining_layer<'a>(methods: &'a MethodDefinitions, call: &MethodCall<'_>) -> Option<&'a str> {
    let definitions = methods.get(call.name)?;
    let mut candidates = definitions.iter().filter(|(owner, _)| owner == call.owner);
    let (_, layer) = candidates.next()?;
    let is_known =
        ["Core", "Group", "NodeContext"].contains(&call.owner) && candidates.next().is_none();
    let is_unique = definitions.len() == 1 && !STD_METHODS.contains(&call.name);
    (is_known && (is_unique || !call.is_variable)).then_some(layer)
}

/// Lists the calls in `sources` to methods that are defined in a higher layer than the caller.
fn upward_calls(sources: &[SourceFile]) -> Vec<String> {
    let methods = index_methods(sources);
    let mut found = Vec::new();
    for source in sources {
        for line in logical_lines(source) {
            for call in find_calls(&line) {
                if let Some(layer) =
                    defining_layer(&methods, &call).filter(|layer| source.is_below(layer))
                {
                    let location = format!("{}:{}", source.name, line.number);
                    found.push(format!(
                        "{location}: {}::{} in {layer}",
                        call.owner, call.name
                    ));
                }
            }
        }
    }
    found
}

#[test]
fn number_of_calls_to_higher_layers_does_not_grow() {
    let found = upward_calls(&core_sources());
    println!("upward calls:\n{}", found.join("\n"));
    let count = found.len();
    assert!(
        count <= UPWARD_CALLS_MAX,
        "found {count} calls to higher layers, but the limit is {UPWARD_CALLS_MAX}: call only methods of the same or a lower layer"
    );
    assert!(
        count == UPWARD_CALLS_MAX,
        "only {count} calls to higher layers remain: lower UPWARD_CALLS_MAX to {count}"
    );
}

/// Builds a small mock crate in which the module `layer` defines a method of `Core` that contains
/// `body`, and returns the calls that it makes to higher layers.
fn sample_calls(layer: &str, body: &str) -> Vec<String> {
    let impl_block = |owner: &str, body: &str| format!("impl {owner} {{\n    fn {body}\n}}\n");
    let caller = format!("own(&self) {{\n        {body}\n    }}");
    upward_calls(&[
        SourceFile::new("mirror/cuts.rs", &impl_block("Core", "cut(&self) {}")),
        SourceFile::new("consensus/mod.rs", &impl_block("Group", "lead(&self) {}")),
        SourceFile::new("consensus/log.rs", &impl_block("Group", "take(&self) {}")),
        SourceFile::new(
            "consensus/multi_zone/acks.rs",
            &impl_block("Group", "zone(&self) {}"),
        ),
        SourceFile::new("ids.rs", &impl_block("GroupId", "zone(&self) {}")),
        SourceFile::new(layer, &impl_block("Core", &caller)),
    ])
}

#[test]
fn only_calls_to_higher_layers_are_reported() {
    assert_eq!(
        sample_calls("requests", "self.cut();"),
        ["requests:3: Core::cut in mirror"]
    );
    assert_eq!(
        sample_calls(
            "requests",
            "self\n            // comment\n            .cut();"
        )
        .len(),
        1
    );
    assert_eq!(
        sample_calls("requests", "all.map(Core::cut); Self::cut(self);").len(),
        2
    );
    assert_eq!(
        sample_calls("shard", "if group.lead() { core.cut() }").len(),
        2
    );
    assert!(sample_calls("turn", "self.cut(); group.lead();").is_empty());
    assert!(sample_calls("mirror", "self.cut(); group.lead();").is_empty());
}

#[test]
fn fields_comments_and_ambiguous_calls_are_not_counted() {
    assert!(sample_calls("requests", "self.cut.len(); self.own(); // self.cut()").is_empty());
    assert!(sample_calls("requests", "itself.cut(); self.cuts.cut();").is_empty());
    assert_eq!(
        sample_calls("shard", "group.take(); group.zone(); group.lead();").len(),
        1
    );
    assert_eq!(
        sample_calls("shard", "Group::take(group); Group::zone(group);").len(),
        2
    );
}
