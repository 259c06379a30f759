//! Stores, in a new group of an altered keyspace, the pages of leases and op id records that it
//! fetched from the groups that it replaces.

use crate::api::alter_handover::{AdoptHandoverOp, HandoverPage, LeaseRecordCursor};
use crate::api::lease::LeaseRecord;
use crate::catalog::lease_transfer::LeaseTransfer;
use crate::error::Error;
use crate::shard::applier::Applier;
use crate::shard::leases;
use crate::store::keys::{AlterHandoverKey, LeaseKey, LeasedKey};

impl Applier<'_, '_, '_> {
    /// Stores a page of leases and op id records from a group that this one replaces. Does nothing
    /// unless the page starts where the last one from that group ended.
    pub(in crate::shard) fn adopt_page(&mut self, op: &AdoptHandoverOp) -> Result<(), Error> {
        let (request, page) = (&op.request, &op.page);
        let mut progress = AlterHandoverKey::load(self.work, self.prefix)?;
        let expected = progress.position(request.source, request.round);
        if request.from != expected || expected.leases == Some(LeaseRecordCursor::End) {
            return Ok(());
        }
        let is_stale = self.injected_bugs.adopt_stale_round.is_on() && progress.round > 0;
        if request.round > progress.round {
            progress.begin_round(request.round, &op.sources);
            if !is_stale {
                self.remove_adopted_leases();
            }
        }
        let position = progress.sources.entry(request.source).or_default();
        position.incarnation = page.next.incarnation;
        position.operations = page.next.operations.clone();
        if expected.leases.is_some() {
            position.leases.clone_from(&page.next.leases);
        }
        progress.token_floor = progress.token_floor.max(page.last_token);
        let record = AlterHandoverKey::encode_record(self.header, &progress);
        self.work.put(AlterHandoverKey::encode(self.prefix), record);

        self.adopt_op_ids(page)?;
        if is_stale {
            return Ok(());
        }
        self.adopt_leases(page, request.transfer)
    }

    /// Removes the leases that were copied from the old groups during an abandoned attempt to
    /// complete a keyspace alter. The new group has no other leases, because it does not serve
    /// clients yet.
    fn remove_adopted_leases(&mut self) {
        for (from, to) in [LeaseKey::all(self.prefix), LeasedKey::all(self.prefix)] {
            self.work.delete_range(from, to);
        }
    }

    fn adopt_op_ids(&mut self, page: &HandoverPage) -> Result<(), Error> {
        // A page has the results of writes only if its source is at feature level `STORED_RESULTS`.
        let adds_results = !self.injected_bugs.handover_drops_results.is_on();
        self.import_op_ids(&page.operations, adds_results)?;
        self.meta.op_floor_ms = self.meta.op_floor_ms.max(page.op_floor_ms);
        self.meta.increment_floor_ms = self.meta.increment_floor_ms.max(page.increment_floor_ms);
        self.mark_op_ids_lost(page.ops_lost_before_ms);
        Ok(())
    }

    fn adopt_leases(&mut self, page: &HandoverPage, transfer: LeaseTransfer) -> Result<(), Error> {
        for (name, lease) in &page.leases {
            let other = leases::load(self.work, self.prefix, name)?;
            let adopted = if transfer == LeaseTransfer::Keep && other.is_none() {
                lease.clone()
            } else {
                // No holder has this token or owner, so the lease blocks its name until the longest
                // TTL has passed.
                LeaseRecord {
                    token: self.next_fencing_token()?,
                    ttl_ms: lease.ttl_ms.max(other.map_or(0, |other| other.ttl_ms)),
                    owner: u128::from_be_bytes(*b"blocked by alter"),
                    acquired: self.header.hlc,
                }
            };
            let record = LeaseKey::encode_record(self.header, &adopted);
            self.work.put(LeaseKey::encode(self.prefix, name), record);
        }
        for attached in &page.attached_keys {
            let stored = LeasedKey::encode(self.prefix, &attached.lease, &attached.key);
            let record = LeasedKey::encode_record(self.header, attached.op_id);
            self.work.put(stored, record);
        }
        Ok(())
    }
}
