//! An in-memory LRU cache of the compiled scripts that this node has used most recently.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use super::text::Script;
use crate::limits::{REDIS_SCRIPTS_KNOWN_BYTES_MAX, REDIS_SCRIPTS_TOLD_MAX};

/// The interval after which a script that is still in use is shared again, which marks its files as
/// recently used.
const SHARED_FOR: Duration = Duration::from_hours(12);

/// The period to which the quota for sharing `EVAL` scripts applies.
const QUOTA_PERIOD: Duration = Duration::from_hours(1);

/// The command with which a client sent a script's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SentBy {
    /// `EVAL`. The client may never call the script by name, so sharing it counts against the
    /// quota.
    Eval,
    /// `SCRIPT LOAD`. The client is about to call the script by name, possibly at another node.
    Load,
}

#[derive(Debug)]
struct Kept {
    script: Arc<Script>,
    /// The value of the cache's use counter when this script was last used.
    used: u64,
    shared_at: Option<Instant>,
}

impl Kept {
    fn bytes(&self) -> usize {
        self.script.text.len() + self.script.code.len()
    }
}

#[derive(Debug, Default)]
struct Table {
    scripts: BTreeMap<String, Kept>,
    bytes: usize,
    uses: u64,
    /// The start of the current quota period, and the number of `EVAL` scripts that were shared in
    /// it.
    quota: Option<(Instant, usize)>,
    /// The number of times that the script files had been flushed when the cache was last cleared.
    flushes: u64,
}

/// The cache of compiled scripts, by name.
#[derive(Debug, Default)]
pub(super) struct Known(Mutex<Table>);

impl Known {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the script `name`, if it is cached. First clears the cache if `flushes`, the flush
    /// count of the script files, has increased.
    pub(super) fn find(&self, name: &str, flushes: u64) -> Option<Arc<Script>> {
        let mut table = self.table();
        if flushes > table.flushes {
            *table = Table {
                flushes,
                ..Table::default()
            };
        }
        table.uses += 1;
        let uses = table.uses;
        let kept = table.scripts.get_mut(name)?;
        kept.used = uses;
        Some(Arc::clone(&kept.script))
    }

    /// Adds a script, and evicts the least recently used scripts while the cache exceeds its size
    /// limit.
    pub(super) fn keep(&self, script: &Arc<Script>) {
        let mut table = self.table();
        table.uses += 1;
        let kept = Kept {
            script: Arc::clone(script),
            used: table.uses,
            shared_at: None,
        };
        table.bytes += kept.bytes();
        let before = table.scripts.insert(script.name.clone(), kept);
        table.bytes -= before.map_or(0, |before| before.bytes());
        while table.bytes > REDIS_SCRIPTS_KNOWN_BYTES_MAX && table.scripts.len() > 1 {
            let oldest = table.scripts.iter().min_by_key(|(_, kept)| kept.used);
            let Some(oldest) = oldest.map(|(name, _)| name.clone()) else {
                break;
            };
            let gone = table.scripts.remove(&oldest);
            table.bytes -= gone.map_or(0, |gone| gone.bytes());
        }
    }

    /// Returns whether a script should be stored and sent to peers now. If so, records that it has
    /// been shared.
    pub(super) fn begin_sharing(&self, name: &str, sent_by: SentBy) -> bool {
        let (mut table, now) = (self.table(), Instant::now());
        let shared_at = table.scripts.get(name).and_then(|kept| kept.shared_at);
        if shared_at.is_some_and(|at| now - at < SHARED_FOR) {
            return false;
        }
        if sent_by == SentBy::Eval {
            let quota = table.quota.filter(|(since, _)| now - *since < QUOTA_PERIOD);
            let (since, count) = quota.unwrap_or((now, 0));
            if count >= REDIS_SCRIPTS_TOLD_MAX {
                return false;
            }
            table.quota = Some((since, count + 1));
        }
        if let Some(kept) = table.scripts.get_mut(name) {
            kept.shared_at = Some(now);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn script(number: usize, bytes: usize) -> Arc<Script> {
        let text = format!("return {number} --{}", "x".repeat(bytes));
        Arc::new(Script::new(text.into()).unwrap())
    }

    #[test]
    fn what_was_used_last_stays_in_memory() {
        let known = Known::default();
        let scripts: Vec<_> = (0..20).map(|number| script(number, 1 << 20)).collect();
        for one in &scripts {
            known.keep(one);
            assert!(known.find(&scripts[0].name, 0).is_some());
        }
        assert!(known.find(&scripts[1].name, 0).is_none());
        assert!(known.find(&scripts[19].name, 0).is_some());
        assert!(known.find(&scripts[19].name, 1).is_none());
    }

    #[test]
    fn a_script_is_shared_once_and_only_eval_has_a_quota() {
        let (known, one) = (Known::default(), script(0, 0));
        known.keep(&one);
        let evals =
            (0..REDIS_SCRIPTS_TOLD_MAX * 2).filter(|_| known.begin_sharing("other", SentBy::Eval));
        assert_eq!(evals.count(), REDIS_SCRIPTS_TOLD_MAX);
        assert!(!known.begin_sharing(&one.name, SentBy::Eval));
        assert!(known.begin_sharing(&one.name, SentBy::Load));
        assert!(!known.begin_sharing(&one.name, SentBy::Load));
    }
}
