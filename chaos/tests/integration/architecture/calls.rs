//! Which room of the core calls one above it.
//!
//! Rooms write their own parts of `Core` and `Node`. Such a part can call the part of any other room, and imports nothing for it.

use std::collections::{BTreeMap, BTreeSet};

use super::rooms::{Source, core};

/// Calls of methods that are defined in a room above. It only falls: whoever removes one lowers it.
const CALLS_UPWARDS: usize = 22;

/// What a call begins with, and the type that it is made on. None: that of the block it stands in.
const RECEIVERS: &[(&str, Option<&str>)] = &[
    ("self.", None),
    ("self.node.", Some("Node")),
    ("Self::", None),
    ("Core::", Some("Core")),
    ("Group::", Some("Group")),
    ("Node::", Some("Node")),
    ("core.", Some("Core")),
    ("group.", Some("Group")),
];

/// Methods that types of std have too. What is called `group` may be one of those.
const OF_STD: &[&str] = &[
    "collect", "contains", "drain", "extend", "get", "insert", "is_empty", "iter", "len", "next",
    "push", "read", "remove", "retain", "send", "take", "write",
];

/// Some code, and the type whose block it stands in.
struct Line {
    number: usize,
    owner: String,
    code: String,
}

/// The lines of a file as rustfmt leaves them; a chain of calls is one.
fn lines(source: &Source) -> Vec<Line> {
    let mut lines: Vec<Line> = Vec::new();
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
            _ => lines.push(Line {
                number: at + 1,
                owner: owner.to_owned(),
                code: code.to_owned(),
            }),
        }
    }
    lines
}

/// The name that a text begins with.
fn name(text: &str) -> &str {
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_');
    text.get(..end.unwrap_or(text.len())).unwrap()
}

/// Each method's name, with the types that have it and the rooms that define it.
type Methods = BTreeMap<String, BTreeSet<(String, String)>>;

fn methods(sources: &[Source]) -> Methods {
    let mut methods = Methods::new();
    for source in sources {
        for line in lines(source) {
            if let Some((_, defined)) = line.code.split_once("fn ") {
                let homes = methods.entry(name(defined).to_owned()).or_default();
                homes.insert((line.owner, source.room.clone()));
            }
        }
    }
    methods
}

/// A call of a method, or a path that names one.
struct Call<'a> {
    owner: &'a str,
    name: &'a str,
    /// The type is taken from the name of a variable, which may hold something else.
    is_variable: bool,
}

fn calls(line: &Line) -> Vec<Call<'_>> {
    let calls = RECEIVERS.iter().flat_map(|(receiver, of)| {
        let names = called(&line.code, receiver);
        names.map(|name| Call {
            owner: of.unwrap_or(&line.owner),
            name,
            is_variable: of.is_some() && receiver.ends_with('.'),
        })
    });
    calls.collect()
}

/// What some code calls by `receiver`.
fn called<'a>(code: &'a str, receiver: &'a str) -> impl Iterator<Item = &'a str> {
    code.match_indices(receiver).filter_map(move |(at, _)| {
        let (before, call) = code.split_at(at);
        let call = call.strip_prefix(receiver)?;
        let name = name(call);
        let whole = !before.ends_with(|c: char| c.is_alphanumeric() || c == '_');
        // A path may be handed on uncalled, as in `map(Group::term)`; a field has no brackets.
        let is_method = receiver.ends_with(':') || call.strip_prefix(name)?.starts_with(['(', ':']);
        (whole && is_method).then_some(name)
    })
}

/// The room that defines what is called, if that is a method of `Core` or `Group` beyond doubt.
fn home<'a>(methods: &'a Methods, call: &Call<'_>) -> Option<&'a str> {
    let homes = methods.get(call.name)?;
    let mut rooms = homes.iter().filter(|(owner, _)| owner == call.owner);
    let (_, room) = rooms.next()?;
    let is_known = ["Core", "Group", "Node"].contains(&call.owner) && rooms.next().is_none();
    let is_sole = homes.len() == 1 && !OF_STD.contains(&call.name);
    (is_known && (is_sole || !call.is_variable)).then_some(room)
}

fn calls_upwards(sources: &[Source]) -> Vec<String> {
    let methods = methods(sources);
    let mut found = Vec::new();
    for source in sources {
        for line in lines(source) {
            for call in calls(&line) {
                if let Some(room) = home(&methods, &call).filter(|room| source.is_below(room)) {
                    let place = format!("{}:{}", source.name, line.number);
                    found.push(format!("{place}: {}::{} of {room}", call.owner, call.name));
                }
            }
        }
    }
    found
}

#[test]
fn calls_of_rooms_above_only_become_fewer() {
    let found = calls_upwards(&core());
    println!("calls upwards:\n{}", found.join("\n"));
    let count = found.len();
    assert!(
        count <= CALLS_UPWARDS,
        "{count} calls upwards, and {CALLS_UPWARDS} are held: call only what a room below defines"
    );
    assert!(
        count == CALLS_UPWARDS,
        "only {count} calls upwards are left: lower CALLS_UPWARDS to that"
    );
}

/// Calls upwards in a small core, one of whose rooms has `body` in a method of `Core`.
fn found(room: &str, body: &str) -> Vec<String> {
    let part = |of: &str, body: &str| format!("impl {of} {{\n    fn {body}\n}}\n");
    let own = format!("own(&self) {{\n        {body}\n    }}");
    calls_upwards(&[
        Source::new("mirror/cuts.rs", &part("Core", "cut(&self) {}")),
        Source::new("consensus/mod.rs", &part("Group", "lead(&self) {}")),
        Source::new("consensus/log.rs", &part("Group", "take(&self) {}")),
        Source::new("consensus/acks.rs", &part("Group", "zone(&self) {}")),
        Source::new("ids.rs", &part("GroupId", "zone(&self) {}")),
        Source::new(room, &part("Core", &own)),
    ])
}

#[test]
fn a_call_of_a_room_above_is_found_and_one_of_a_room_below_is_not() {
    assert_eq!(
        found("calls", "self.cut();"),
        ["calls:3: Core::cut of mirror"]
    );
    assert_eq!(
        found("calls", "self\n            // why\n            .cut();").len(),
        1
    );
    assert_eq!(
        found("calls", "all.map(Core::cut); Self::cut(self);").len(),
        2
    );
    assert_eq!(found("shard", "if group.lead() { core.cut() }").len(), 2);
    assert!(found("turn", "self.cut(); group.lead();").is_empty());
    assert!(found("mirror", "self.cut(); group.lead();").is_empty());
}

#[test]
fn what_may_be_no_call_of_a_room_above_is_not_counted() {
    assert!(found("calls", "self.cut.len(); self.own(); // self.cut()").is_empty());
    assert!(found("calls", "itself.cut(); self.cuts.cut();").is_empty());
    assert_eq!(
        found("shard", "group.take(); group.zone(); group.lead();").len(),
        1
    );
    assert_eq!(
        found("shard", "Group::take(group); Group::zone(group);").len(),
        2
    );
}
