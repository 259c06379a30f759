//! Readings of a file that was refused: the ways of its refusal are followed, and those of the next, until it is understood.
//!
//! Invariant: a proposal was read to its end with just the options that it names. So its command stores what it shows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::Source;
use super::doubt::Way;
use super::input::Input;
use super::wanted::Wanted;

/// Nobody compares more.
const PROPOSALS_MAX: usize = 3;

/// Each try reads the file a few times: large ones get fewer, so that a refusal takes seconds.
const TRIES: std::ops::RangeInclusive<u64> = 4..=60;
const TRIED_BYTES_MAX: u64 = 256 << 20;

/// One way to read a file.
pub(in crate::transfer) struct Proposal {
    /// Beside those that were given.
    pub(in crate::transfer) options: Vec<String>,
    pub(in crate::transfer) source: Source,
}

/// What is wanted with these options more; nothing where the caller has chosen one of them himself.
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

/// What is left to try.
#[derive(Default)]
struct Open {
    /// By how many likelier ways were passed to get there, then in the order in which they came.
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

/// The choices of a way that are still open; nothing if none is.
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
