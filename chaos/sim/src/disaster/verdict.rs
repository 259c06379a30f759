//! Compares the recovered cluster with the results that the clients have received:
//!
//! * `durability`: a write is kept if it was in a survivor's log, was acknowledged with `--ack all`,
//!   or was acknowledged by the survivors alone;
//! * `fence`: no write that the lost zones accepted on their own has reached the survivors;
//! * `zones`: the survivors acknowledge no write to a `sync` keyspace on their own;
//! * `partial`: the report lists every transaction that has survived in part;
//! * `sessions`: a session fails with `SESSION_LOST` if it has seen a lost write, and stays valid if
//!   the survivors had applied its writes;
//! * `ids`: no keyspace id, catalog revision or fencing token repeats.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_causal::{Dot, VersionVector, ZoneId};
use meridian_core::Error;
use meridian_core::api::read_levels::{OnReplicaBehind, ShardSession};
use meridian_core::api::request::{
    AlterAction, Query, Read, ReadLevel, ReadResult, Request, Response, ScanFilter,
};
use meridian_core::catalog::{Keyspace, Policy, shard_of};
use meridian_core::ids::ShardId;
use meridian_core::quorum_recovery::{KeyspaceOutlook, KeyspaceState, RecoveryPlan};

use super::Disaster;
use super::workload::{
    ACK_ALL, ALTERED, ASYNC, KEYSPACES, MAJORITY, MIRRORED, SubmittedWrite, routed,
};
use crate::violation::{CheckerResult, Violation};

/// The number of kept writes, and of lost writes, for which a session is checked.
const SESSIONS_CHECKED: usize = 8;

impl Disaster<'_> {
    pub(super) fn check_result(&mut self, report: &RecoveryPlan) -> CheckerResult {
        let catalog = self.newest_catalog();
        for name in KEYSPACES {
            let outlook = report.keyspaces.iter().find(|outlook| outlook.name == name);
            match catalog.keyspace_named(name).zip(outlook) {
                Some((keyspace, outlook)) => self.check_keyspace(keyspace, outlook)?,
                // An alter may have moved this keyspace to the lost zones.
                None if name == ALTERED => {}
                None => {
                    return self.fail(
                        "durability",
                        format!("the keyspace {name} no longer exists"),
                    );
                }
            }
        }
        self.create_keyspace("new", &Policy::default())?;
        self.check_fencing_token()?;
        self.sim
            .cluster
            .lost_zones
            .checker
            .check_ids(self.sim.now())
    }

    fn fail(&self, check: &'static str, message: String) -> CheckerResult {
        Err(Violation::new(check, self.sim.now(), message))
    }

    fn writes_to<'w>(&'w self, keyspace: &'w Keyspace) -> impl Iterator<Item = &'w SubmittedWrite> {
        self.workload
            .writes
            .values()
            .filter(|write| write.keyspace == keyspace.name)
    }

    fn must_survive(
        &self,
        write: &SubmittedWrite,
        key: &Bytes,
        outlook: &KeyspaceOutlook,
        shard: ShardId,
    ) -> bool {
        let zone = self.scenario.topology.zone_of(write.node);
        let is_local = !self.lost_zones.contains(&zone);
        if write.is_acknowledged
            && is_local
            && (write.at_ns > self.isolated_since || write.keyspace == ASYNC)
        {
            return true;
        }
        match write.keyspace {
            _ if outlook.lost_shards.contains(&shard) => false,
            ACK_ALL | MAJORITY => {
                write.is_acknowledged
                    && (write.keyspace == ACK_ALL
                        || self
                            .sim
                            .cluster
                            .lost_zones
                            .checker
                            .was_in_surviving_log(key))
            }
            MIRRORED => write.is_acknowledged && outlook.state == KeyspaceState::Unaffected,
            _ => false,
        }
    }

    fn check_keyspace(&mut self, keyspace: &Keyspace, outlook: &KeyspaceOutlook) -> CheckerResult {
        let keys = self.retry(&format!("reading {}", keyspace.name), |run, _| {
            run.read_all_zones(keyspace)
        })?;
        let (mut lost_writes, mut partial) = (0, 0);
        for write in self.writes_to(keyspace) {
            let (kept, lost): (Vec<&Bytes>, Vec<&Bytes>) =
                write.keys.iter().partition(|key| keys.contains(*key));
            if let Some(key) = lost
                .iter()
                .find(|key| self.must_survive(write, key, outlook, shard_of(key, keyspace.shards)))
            {
                return self.fail("durability", format!("the key {key:?} is lost: {write:?}"));
            }
            let is_remote = self
                .lost_zones
                .contains(&self.scenario.topology.zone_of(write.node));
            if is_remote && write.at_ns > self.isolated_since && !kept.is_empty() {
                return self.fail(
                    "fence",
                    format!("a write of the lost zones has reached the survivors: {write:?}"),
                );
            }
            if !is_remote
                && write.at_ns > self.isolated_since
                && write.dot.is_some_and(|dot| dot.zone() == ZoneId::GLOBAL)
            {
                return self.fail(
                    "zones",
                    format!("the survivors have acknowledged a sync write: {write:?}"),
                );
            }
            lost_writes += u64::from(write.is_sync && write.is_acknowledged && !lost.is_empty());
            if !kept.is_empty() && !lost.is_empty() {
                partial += 1;
                if outlook
                    .partial_transactions
                    .iter()
                    .all(|listed| listed.op_id != write.op_id.id)
                {
                    return self.fail(
                        "partial",
                        format!("the report omits a transaction that has lost {lost:?}: {write:?}"),
                    );
                }
            }
        }
        self.counts.lost_writes += lost_writes;
        self.counts.partial_transactions += partial;
        self.counts.lost_shards += u64::try_from(outlook.lost_shards.len()).unwrap_or(0);
        if keyspace.name == MAJORITY {
            self.check_sessions(keyspace, &keys)?;
        }
        Ok(())
    }

    /// Checks the sessions of some puts whose key is among the surviving `keys`, and of some others.
    fn check_sessions(&mut self, keyspace: &Keyspace, keys: &BTreeSet<Bytes>) -> CheckerResult {
        for is_kept in [true, false] {
            let puts = self
                .writes_to(keyspace)
                .filter(|write| write.is_sync)
                .filter_map(|write| write.keys.first().cloned().zip(write.dot));
            let was_applied = |dot: &Dot| {
                self.applied
                    .get(&dot.incarnation)
                    .is_some_and(|last| dot.counter <= *last)
            };
            let puts = puts.filter(|(key, dot)| {
                keys.contains(key) == is_kept && (!is_kept || was_applied(dot))
            });
            // The writes next to the end of the surviving logs are the hardest to tell apart.
            let mut puts: Vec<(Bytes, Dot)> = puts.collect();
            let hardest = if is_kept {
                puts.split_off(puts.len().saturating_sub(SESSIONS_CHECKED))
            } else {
                puts.into_iter().take(SESSIONS_CHECKED).collect()
            };
            for (key, dot) in hardest {
                self.check_session(keyspace, &key, dot, is_kept)?;
            }
        }
        Ok(())
    }

    /// Returns the keys of a keyspace, once all its zones return the same ones.
    fn read_all_zones(
        &mut self,
        keyspace: &Keyspace,
    ) -> Result<Result<BTreeSet<Bytes>, String>, Box<Violation>> {
        let mut results = BTreeSet::new();
        for node in self.survivors.clone() {
            if self
                .sim
                .cluster
                .nodes
                .get(node)
                .is_some_and(|machine| keyspace.policy.zones.contains(&machine.zone))
            {
                match self.read_keys(node, keyspace)? {
                    Ok(keys) => results.insert(keys),
                    Err(obstacle) => return Ok(Err(obstacle)),
                };
            }
        }
        Ok(results
            .pop_first()
            .filter(|_| results.is_empty())
            .ok_or_else(|| "the zones differ".to_owned()))
    }

    fn read_keys(
        &mut self,
        node: usize,
        keyspace: &Keyspace,
    ) -> Result<Result<BTreeSet<Bytes>, String>, Box<Violation>> {
        let mut found = BTreeSet::new();
        for shard in (0..keyspace.shards).map(ShardId) {
            let mut next = Some(Bytes::new());
            while let Some(from) = next.take() {
                let query = Query::Scan {
                    shard,
                    from,
                    to: None,
                    limit: 1_000,
                    filter: ScanFilter::Live,
                    keys_only: true,
                };
                let read = Request::from(Read {
                    keyspace: keyspace.id,
                    level: ReadLevel::Linearizable,
                    query,
                    session: None,
                });
                let result = self.call(node, routed(&self.sim, node, keyspace, read))?;
                let Ok(Response::Read(ReadResult::Page { keys, more })) = result else {
                    return Ok(Err(format!("a scan returned {result:?}")));
                };
                next = keys
                    .last()
                    .filter(|_| more)
                    .map(|(last, _)| [last.as_ref(), &[0]].concat().into());
                found.extend(keys.into_iter().map(|(key, _)| key));
            }
        }
        Ok(Ok(found))
    }

    fn check_session(
        &mut self,
        keyspace: &Keyspace,
        key: &Bytes,
        dot: Dot,
        is_kept: bool,
    ) -> CheckerResult {
        let mut after = VersionVector::new();
        after.advance(dot.incarnation, dot.counter);
        let session = Some(Box::new(ShardSession {
            after,
            on_behind: OnReplicaBehind::Wait,
        }));
        let read = Request::from(Read {
            keyspace: keyspace.id,
            level: ReadLevel::Session,
            query: Query::Get { key: key.clone() },
            session,
        });
        let is_served = self.retry("a session read", |run, node| {
            Ok(
                match run.call(node, routed(&run.sim, node, keyspace, read.clone()))? {
                    Ok(_) => Ok(true),
                    Err(Error::SessionLost) => Ok(false),
                    Err(error) => Err(error.to_string()),
                },
            )
        })?;
        if is_served == is_kept {
            return Ok(());
        }
        self.fail("sessions", format!("a session has seen {dot}; the write is kept: {is_kept}, but the session is valid: {is_served}"))
    }

    fn check_fencing_token(&mut self) -> CheckerResult {
        let last_token = self.workload.last_token;
        let token = self.retry("acquiring the lock", |run, node| {
            let catalog = run.newest_catalog();
            let Some(keyspace) = catalog.keyspace_named(MAJORITY) else {
                return Ok(Err("no survivor is running".to_owned()));
            };
            let zone = run
                .sim
                .cluster
                .nodes
                .get(node)
                .map(|machine| keyspace.policy.serving_zone(machine.zone));
            let unlocked = run.call(
                node,
                run.alter_request(node, MAJORITY, AlterAction::FreeLeases { zone }),
            )?;
            let request = run.workload.lock_request(&run.sim, node, keyspace.id);
            Ok(
                match run.call(node, routed(&run.sim, node, keyspace, request))? {
                    Ok(Response::LeaseHeld(grant)) => Ok(grant.lease.token),
                    other => Err(format!("{other:?} after {unlocked:?}")),
                },
            )
        })?;
        if token > last_token {
            return Ok(());
        }
        self.fail(
            "ids",
            format!("the fencing token {token} is not above the earlier {last_token}"),
        )
    }
}
