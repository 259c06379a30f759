//! Searches for options with which a rejected file can be imported.
//!
//! The search tries each suggestion of the error. If that attempt fails too, it also tries the
//! suggestions of the new error, and so on until the file is parsed.
//!
//! Invariant: every proposal has been validated to the end of the input with exactly the options
//! that it lists. Its command therefore stores the records that its preview displays.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Source;
use super::doubt::Way;
use super::input::Input;
use super::wanted::Wanted;

/// Maximum number of proposals. More would be too many for a user to compare.
const PROPOSALS_MAX: usize = 3;

/// Bounds on the number of attempts. Each attempt reads the file several times, so large files get
/// fewer attempts, and a rejection takes only seconds.
const TRIES: std::ops::RangeInclusive<u64> = 4..=60;
const TRIED_BYTES_MAX: u64 = 256 << 20;

/// A set of options with which a rejected file can be imported, and the result of parsing the file
/// with them.
pub(in crate::transfer) struct Proposal {
    /// The arguments to add to those that the user gave.
    pub(in crate::transfer) options: Vec<String>,
    pub(in crate::transfer) source: Source,
}

/// A function that returns the `SourceOptions` for the user's command line extended with the given
/// arguments. It returns `None` if the user has already set one of those options.
pub(in crate::transfer) trait Asking: Fn(&[String]) -> Option<Wanted> {}

impl<F: Fn(&[String]) -> Option<Wanted>> Asking for F {}

pub(super) fn proposals(input: &Arc<Input>, ways: Vec<Way>, with: &impl Asking) -> Vec<Proposal> {
    let tries = (TRIED_BYTES_MAX / input.bytes().max(1)).clamp(*TRIES.start(), *TRIES.end());
    let mut open = Open::default();
    open.add(0, &[], ways, with);
    let mut found: Vec<Proposal> = Vec::new();
    for _ in 0..tries {
        let Some(((rank, _), (options, wanted))) = open.by_rank.pop_first() else {
            break;
        };
        match Source::judge(Arc::clone(input), &wanted) {
            Ok(source) if is_new(&source, &found) => found.push(Proposal { options, source }),
            Ok(_) => {}
            Err(refusal) => open.add(rank, &options, refusal.into_ways(), with),
        }
        if found.len() == PROPOSALS_MAX {
            break;
        }
    }
    found
}

fn is_new(source: &Source, found: &[Proposal]) -> bool {
    let is_same = |other: &Proposal| other.source.findings.digest == source.findings.digest;
    source.findings.records > 0 && !found.iter().any(is_same)
}

/// The option sets that the search has not tried yet.
#[derive(Default)]
struct Open {
    /// The queue, ordered first by the number of more likely suggestions that were skipped to reach
    /// an entry, and then by insertion order.
    by_rank: BTreeMap<(usize, usize), (Vec<String>, Wanted)>,
    seen: BTreeSet<Vec<String>>,
}

impl Open {
    fn add(&mut self, rank: usize, before: &[String], ways: Vec<Way>, with: &impl Asking) {
        let followed = ways.into_iter().filter_map(|way| follow(before, way, with));
        for (passed, (options, wanted)) in followed.enumerate() {
            if self.seen.insert(options.clone()) {
                let place = (rank + passed, self.seen.len());
                self.by_rank.insert(place, (options, wanted));
            }
        }
    }
}

/// Extends `base_args` with those options of `suggestion` that are not set yet. Returns `None` if
/// all of them are already set.
fn follow(before: &[String], way: Way, with: &impl Asking) -> Option<(Vec<String>, Wanted)> {
    let (mut options, mut wanted) = (before.to_vec(), None);
    for choice in way {
        let is_made = options.windows(choice.len()).any(|made| made == choice);
        let more = [options.as_slice(), &choice].concat();
        if let Some(then) = with(&more).filter(|_| !is_made) {
            (options, wanted) = (more, Some(then));
        }
    }
    Some((options, wanted?))
}
