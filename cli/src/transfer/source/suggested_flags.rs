//! Searches for command-line options with which a rejected file can be imported, so that they can
//! be proposed to the user.
//!
//! The error that rejected the file suggests options that might help. The search parses the file
//! with each suggestion. If that fails too, it also tries the suggestions of the new error, and so
//! on until the file is parsed.
//!
//! Invariant: the whole input has been validated with exactly the options of each proposal. Running
//! the proposed command therefore stores the records that were previewed for it.
//! A proposal drops no field, TTL or type, and its caveats name the other parts of the file that it leaves out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::ImportSource;
use super::ambiguous_format::OptionSuggestion;
use super::input::RawInput;
use super::options::{SourceError, SourceOptions};
use super::proposal_filter::{caveats, is_plausible};

/// Maximum number of alternative option sets that are proposed for a rejected file. More would be
/// too many for a user to compare.
const PROPOSALS_MAX: usize = 3;

/// Bounds on the number of option sets with which the search tries to parse a rejected file. Each
/// attempt reads the file several times, so large files get fewer attempts, and the search takes
/// only seconds.
const ATTEMPTS: std::ops::RangeInclusive<u64> = 4..=60;
const SEARCH_BYTES_MAX: u64 = 256 << 20;

/// A set of options with which a rejected file can be imported, and the result of parsing the file
/// with them.
pub(in crate::transfer) struct OptionProposal {
    /// The command-line arguments that the user must add to import the file in this way.
    pub(in crate::transfer) options: Vec<String>,
    pub(in crate::transfer) source: ImportSource,
    pub(in crate::transfer) caveats: Vec<String>,
}

/// A function that returns the `SourceOptions` for the user's command line extended with the given
/// arguments. It returns `None` if the user has already set one of those options.
pub(in crate::transfer) trait OptionResolver:
    Fn(&[String]) -> Option<SourceOptions>
{
}

impl<F: Fn(&[String]) -> Option<SourceOptions>> OptionResolver for F {}

/// Returns the proposals. If there are none, also returns why the most likely reading is not one.
pub(super) fn find_proposals(
    input: &Arc<RawInput>,
    suggestions: Vec<OptionSuggestion>,
    resolve: &impl OptionResolver,
) -> (Vec<OptionProposal>, Option<String>) {
    let attempts = (SEARCH_BYTES_MAX / input.available_bytes().max(1))
        .clamp(*ATTEMPTS.start(), *ATTEMPTS.end());
    let mut queue = UntriedParseOptions::default();
    queue.add(0, &[], suggestions, resolve);
    let mut found: Vec<OptionProposal> = Vec::new();
    let mut row_encodings = Vec::new();
    let (mut attempted, mut obstacle) = (0, None);

    while attempted < attempts {
        let Some(((rank, _), (options, mut resolved))) = queue.by_rank.pop_first() else {
            break;
        };
        // The first key that works is the most likely one, and others would only differ in it.
        if resolved
            .reading
            .row
            .is_some_and(|encoding| row_encodings.contains(&encoding))
        {
            continue;
        }
        attempted += 1;
        resolved.reading.proposed.clone_from(&options);
        match ImportSource::analyze(Arc::clone(input), &resolved) {
            Ok(source)
                if is_plausible(&source, &resolved.reading) && is_distinct(&source, &found) =>
            {
                row_encodings.extend(resolved.reading.row);
                found.push(OptionProposal {
                    options,
                    caveats: caveats(&source, &resolved.reading),
                    source,
                });
            }
            Ok(_) => {}
            Err(SourceError::Io(error)) => obstacle = obstacle.or_else(|| Some(error.to_string())),
            Err(SourceError::Ambiguous(error) | SourceError::Malformed(error)) => {
                if rank == 0 || error.ends_search {
                    obstacle = Some(format!("with `{}`, {}", options.join(" "), error.message));
                }
                if error.ends_search {
                    break;
                }
                queue.add(rank, &options, error.suggestions, resolve);
            }
        }
        if found.len() == PROPOSALS_MAX {
            break;
        }
    }
    if !row_encodings.is_empty() {
        // The other reading of such a document stores all its rows as one value.
        found.sort_by_key(|proposal| {
            proposal
                .options
                .iter()
                .any(|option| option == "--json-values")
        });
    }
    let obstacle = obstacle.filter(|_| found.is_empty());
    (found, obstacle)
}

fn is_distinct(source: &ImportSource, found: &[OptionProposal]) -> bool {
    let is_same = |other: &OptionProposal| other.source.findings.digest == source.findings.digest;
    !found.iter().any(is_same)
}

/// The sets of command-line options with which the rejected file is still to be parsed, most
/// promising first.
#[derive(Default)]
struct UntriedParseOptions {
    /// The untried option sets, keyed by rank and then by insertion order.
    ///
    /// Each error lists its suggested options from most to least likely. The rank of a set is the
    /// total number of more likely suggestions that were passed over to reach it.
    by_rank: BTreeMap<(usize, usize), (Vec<String>, SourceOptions)>,
    seen: BTreeSet<Vec<String>>,
}

impl UntriedParseOptions {
    fn add(
        &mut self,
        rank: usize,
        base_args: &[String],
        suggestions: Vec<OptionSuggestion>,
        resolve: &impl OptionResolver,
    ) {
        let applied = suggestions
            .into_iter()
            .filter_map(|suggestion| apply_suggestion(base_args, suggestion, resolve));
        for (skipped, (options, resolved)) in applied.enumerate() {
            if self.seen.insert(options.clone()) {
                let priority = (rank + skipped, self.seen.len());
                self.by_rank.insert(priority, (options, resolved));
            }
        }
    }
}

/// Appends the command-line options that an error suggested to `base_args`, except those that are
/// already set. Returns `None` if all of them are already set.
fn apply_suggestion(
    base_args: &[String],
    suggestion: OptionSuggestion,
    resolve: &impl OptionResolver,
) -> Option<(Vec<String>, SourceOptions)> {
    let (mut options, mut resolved) = (base_args.to_vec(), None);
    for option in suggestion {
        let is_set = options
            .windows(option.len())
            .any(|existing| existing == option);
        let extended = [options.as_slice(), &option].concat();
        if let Some(parsed) = resolve(&extended).filter(|_| !is_set) {
            (options, resolved) = (extended, Some(parsed));
        }
    }
    Some((options, resolved?))
}
