//! An in-memory LRU cache of the compiled scripts that this node has used most recently.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::compilation::Script;
use crate::limits::{REDIS_SCRIPT_CACHE_BYTES_MAX, REDIS_SCRIPTS_SHARED_MAX};

/// The interval after which a script that is still in use is stored and sent to the other nodes
/// again. This marks the script's file on each node as recently used.
const RESHARE_INTERVAL: Duration = Duration::from_hours(12);

/// The period in which this node sends at most `REDIS_SCRIPTS_SHARED_MAX` scripts from `EVAL` to
/// the other nodes.
const QUOTA_PERIOD: Duration = Duration::from_hours(1);

/// The command with which a client sent a script's source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ScriptSourceCommand {
    /// The source came with `EVAL`. The client may never call such a script by its SHA-1, so only a
    /// limited number of them are sent to the other nodes in each `QUOTA_PERIOD`.
    Eval,
    /// The source came with `SCRIPT LOAD`. The client is about to call the script by its SHA-1,
    /// possibly at another node.
    Load,
}

#[derive(Debug)]
struct CachedScript {
    script: Arc<Script>,
    /// The script's rank for LRU eviction: the total number of cache accesses at the time of its
    /// last use.
    last_used: u64,
    shared_at: Option<Instant>,
}

impl CachedScript {
    fn size_bytes(&self) -> usize {
        self.script.text.len() + self.script.bytecode.len()
    }
}

#[derive(Debug, Default)]
struct CacheState {
    scripts: BTreeMap<String, CachedScript>,
    bytes: usize,
    uses: u64,
    /// The start of the current `QUOTA_PERIOD`, and the number of scripts from `EVAL` that were
    /// sent to the other nodes since then.
    quota: Option<(Instant, usize)>,
    /// The number of times that `SCRIPT FLUSH` had deleted this node's script files when the cache
    /// was last cleared.
    flushes: u64,
}

/// The cache of compiled scripts, by name (the SHA-1 of the source).
#[derive(Debug, Default)]
pub(super) struct ScriptCache(Mutex<CacheState>);

impl ScriptCache {
    /// Returns the script `name`, if it is cached. `flushes` is the number of times that
    /// `SCRIPT FLUSH` has deleted this node's script files; if it has increased, the cache is
    /// cleared first.
    pub(super) fn find(&self, name: &str, flushes: u64) -> Option<Arc<Script>> {
        let mut state = self.0.lock();
        if flushes > state.flushes {
            *state = CacheState {
                flushes,
                ..CacheState::default()
            };
        }
        state.uses += 1;
        let uses = state.uses;
        let entry = state.scripts.get_mut(name)?;
        entry.last_used = uses;
        Some(Arc::clone(&entry.script))
    }

    /// Adds a script, and evicts the least recently used scripts while the cache exceeds its size
    /// limit.
    pub(super) fn add(&self, script: &Arc<Script>) {
        let mut state = self.0.lock();
        state.uses += 1;
        let entry = CachedScript {
            script: Arc::clone(script),
            last_used: state.uses,
            shared_at: None,
        };
        state.bytes += entry.size_bytes();
        let replaced = state.scripts.insert(script.name.clone(), entry);
        state.bytes -= replaced.map_or(0, |replaced| replaced.size_bytes());
        while state.bytes > REDIS_SCRIPT_CACHE_BYTES_MAX && state.scripts.len() > 1 {
            let oldest = state
                .scripts
                .iter()
                .min_by_key(|(_, entry)| entry.last_used);
            let Some(oldest) = oldest.map(|(name, _)| name.clone()) else {
                break;
            };
            let evicted = state.scripts.remove(&oldest);
            state.bytes -= evicted.map_or(0, |evicted| evicted.size_bytes());
        }
    }

    /// Returns whether a script should be stored and sent to peers now. If so, records that it has
    /// been shared.
    pub(super) fn begin_sharing(&self, name: &str, sent_by: ScriptSourceCommand) -> bool {
        let (mut state, now) = (self.0.lock(), Instant::now());
        let shared_at = state.scripts.get(name).and_then(|entry| entry.shared_at);
        if shared_at.is_some_and(|at| now - at < RESHARE_INTERVAL) {
            return false;
        }
        if sent_by == ScriptSourceCommand::Eval {
            let quota = state.quota.filter(|(since, _)| now - *since < QUOTA_PERIOD);
            let (since, count) = quota.unwrap_or((now, 0));
            if count >= REDIS_SCRIPTS_SHARED_MAX {
                return false;
            }
            state.quota = Some((since, count + 1));
        }
        if let Some(entry) = state.scripts.get_mut(name) {
            entry.shared_at = Some(now);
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
    fn recently_used_scripts_stay_cached() {
        let cache = ScriptCache::default();
        let scripts: Vec<_> = (0..20).map(|number| script(number, 1 << 20)).collect();
        for one in &scripts {
            cache.add(one);
            assert!(cache.find(&scripts[0].name, 0).is_some());
        }
        assert!(cache.find(&scripts[1].name, 0).is_none());
        assert!(cache.find(&scripts[19].name, 0).is_some());
        assert!(cache.find(&scripts[19].name, 1).is_none());
    }

    #[test]
    fn script_is_shared_once_and_only_eval_has_a_quota() {
        let (cache, one) = (ScriptCache::default(), script(0, 0));
        cache.add(&one);
        let evals = (0..REDIS_SCRIPTS_SHARED_MAX * 2)
            .filter(|_| cache.begin_sharing("other", ScriptSourceCommand::Eval));
        assert_eq!(evals.count(), REDIS_SCRIPTS_SHARED_MAX);
        assert!(!cache.begin_sharing(&one.name, ScriptSourceCommand::Eval));
        assert!(cache.begin_sharing(&one.name, ScriptSourceCommand::Load));
        assert!(!cache.begin_sharing(&one.name, ScriptSourceCommand::Load));
    }
}
