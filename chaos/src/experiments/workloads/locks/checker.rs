//! Checks the guarantees of leases and fencing tokens against the event log of the fenced register,
//! the test resource that the lease protects. The events are reported by contenders, the processes
//! that compete for the lease.
//!
//! * No two acquisitions get the same token, so no two holders act with the same token.
//! * An acquisition that was requested after another was reported has the greater token.
//! * No action (an access to the register) with an older token is accepted after an action with a
//!   newer token.
//! * While a contender holds the lease according to its own clock, no other contender acquires it.
//!   This applies from the holder's report of the acquisition to its report that it is done.
//!
//! The checker relies only on the order of the events, not on any conclusion that the register
//! drew.

use std::collections::BTreeMap;

use super::fenced_register::{LeaseEvent, LeaseEventKind};

/// The violations found in the log of lease events, and statistics about those events.
#[derive(Debug, Default)]
pub(super) struct LockCheckResult {
    /// One message for each violated guarantee.
    pub(super) findings: Vec<String>,
    pub(super) acquisitions: usize,
    paused: usize,
    accepted: usize,
    rejected: usize,
    lost: usize,
}

impl LockCheckResult {
    /// Formats the statistics as one line of text.
    pub(super) fn summary(&self) -> String {
        let Self {
            findings: _,
            acquisitions,
            paused,
            accepted,
            rejected,
            lost,
        } = self;
        format!(
            "{acquisitions} acquisitions; {paused} holders were paused, and {lost} lost the lease; {accepted} actions were accepted, and \
             {rejected} rejected as late"
        )
    }

    fn add_finding(&mut self, finding: String) {
        self.findings.push(finding);
    }
}

#[derive(Default)]
struct LockChecker {
    verdict: LockCheckResult,
    /// For each fencing token, the number of the competing process to which it was issued.
    holders: BTreeMap<u64, u32>,
    /// For each competing process, the greatest fencing token that any process had reported before
    /// this one last requested the lease.
    max_token_at_request: BTreeMap<u32, u64>,
    max_token: u64,
    newest_accepted: u64,
    /// The fencing token of each lease holder that has not yet reported that it is done, with the
    /// tokens that other processes have acquired since. If there are any, the holder must have lost
    /// the lease.
    active_holders: BTreeMap<u64, Vec<u64>>,
}

/// Checks the lease and fencing guarantees against `events`, which must be in the order in which
/// they were logged.
pub(super) fn check_events(events: &[LeaseEvent]) -> LockCheckResult {
    let mut checker = LockChecker::default();
    for event in events {
        checker.on_event(*event);
    }
    checker.verdict
}

impl LockChecker {
    fn on_event(&mut self, LeaseEvent { holder, kind }: LeaseEvent) {
        match kind {
            LeaseEventKind::Requested => {
                self.max_token_at_request.insert(holder, self.max_token);
            }
            LeaseEventKind::Acquired { token } => self.on_acquired(holder, token),
            LeaseEventKind::Paused { .. } => self.verdict.paused += 1,
            LeaseEventKind::Acted { token, accepted } => self.on_action(holder, token, accepted),
            LeaseEventKind::Done { token, kept } => self.on_done(holder, token, kept),
        }
    }

    fn on_acquired(&mut self, holder: u32, token: u64) {
        self.verdict.acquisitions += 1;
        if let Some(other) = self.holders.insert(token, holder) {
            self.verdict.add_finding(format!(
                "fencing token {token} was issued to both contender {other} and contender {holder}"
            ));
        }
        let before = self.max_token_at_request.get(&holder).copied().unwrap_or(0);
        if token <= before {
            self.verdict.add_finding(format!(
                "contender {holder} received fencing token {token}, which is not greater than the earlier token {before}"
            ));
        }
        self.max_token = self.max_token.max(token);
        for others in self.active_holders.values_mut() {
            others.push(token);
        }
        self.active_holders.insert(token, Vec::new());
    }

    fn on_action(&mut self, holder: u32, token: u64, accepted: bool) {
        if self.holders.get(&token) != Some(&holder) {
            self.verdict.add_finding(format!(
                "contender {holder} used fencing token {token}, which was not issued to it"
            ));
        }
        if !accepted {
            self.verdict.rejected += 1;
            return;
        }
        self.verdict.accepted += 1;
        if token < self.newest_accepted {
            let newest = self.newest_accepted;
            self.verdict.add_finding(format!(
                "an action with fencing token {token} was accepted after one with the newer token {newest}"
            ));
        }
        self.newest_accepted = self.newest_accepted.max(token);
    }

    fn on_done(&mut self, holder: u32, token: u64, kept: bool) {
        let others = self.active_holders.remove(&token).unwrap_or_default();
        if !kept {
            self.verdict.lost += 1;
        } else if let Some(other) = others.first() {
            self.verdict.add_finding(format!(
                "contender {holder} still held the lease with fencing token {token} when token {other} was issued"
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn events(script: &[(u32, LeaseEventKind)]) -> Vec<LeaseEvent> {
        let event = |&(holder, kind): &(u32, LeaseEventKind)| LeaseEvent { holder, kind };
        script.iter().map(event).collect()
    }

    fn findings(script: &[(u32, LeaseEventKind)]) -> Vec<String> {
        check_events(&events(script)).findings
    }

    const fn acquired(token: u64) -> LeaseEventKind {
        LeaseEventKind::Acquired { token }
    }

    const fn acted(token: u64, accepted: bool) -> LeaseEventKind {
        LeaseEventKind::Acted { token, accepted }
    }

    const fn done(token: u64, kept: bool) -> LeaseEventKind {
        LeaseEventKind::Done { token, kept }
    }

    #[test]
    fn sequential_holders_and_a_rejected_stale_action_pass() {
        let script = [
            (1, LeaseEventKind::Requested),
            (1, acquired(1)),
            (2, LeaseEventKind::Requested),
            (1, LeaseEventKind::Paused { token: 1 }),
            (2, acquired(2)),
            (2, acted(2, true)),
            (1, acted(1, false)),
            (2, done(2, true)),
            (1, done(1, false)),
        ];
        let verdict = check_events(&events(&script));
        assert_eq!(verdict.findings, Vec::<String>::new());
        assert_eq!(
            verdict.summary(),
            "2 acquisitions; 1 holders were paused, and 1 lost the lease; 1 actions were accepted, and 1 rejected as late"
        );
    }

    #[test]
    fn same_token_for_two_holders_is_detected() {
        let script = [
            (1, LeaseEventKind::Requested),
            (2, LeaseEventKind::Requested),
            (1, acquired(1)),
            (2, acquired(1)),
        ];
        assert_eq!(findings(&script).len(), 1);
    }

    #[test]
    fn token_that_does_not_increase_is_detected() {
        let script = [
            (1, LeaseEventKind::Requested),
            (1, acquired(5)),
            (1, done(5, true)),
            (2, LeaseEventKind::Requested),
            (2, acquired(4)),
        ];
        assert_eq!(findings(&script).len(), 1);
    }

    #[test]
    fn older_token_accepted_after_a_newer_token_is_detected() {
        let script = [
            (1, LeaseEventKind::Requested),
            (2, LeaseEventKind::Requested),
            (1, acquired(1)),
            (2, acquired(2)),
            (2, acted(2, true)),
            (1, acted(1, true)),
        ];
        assert_eq!(findings(&script).len(), 1);
    }

    #[test]
    fn overlapping_holders_are_detected() {
        let script = [
            (1, LeaseEventKind::Requested),
            (2, LeaseEventKind::Requested),
            (1, acquired(1)),
            (2, acquired(2)),
            (1, done(1, true)),
        ];
        assert_eq!(findings(&script).len(), 1);
        let lost = [
            script[0],
            script[1],
            script[2],
            script[3],
            (1, done(1, false)),
        ];
        assert_eq!(findings(&lost).len(), 0);
    }

    #[test]
    fn action_with_the_token_of_another_contender_is_detected() {
        let script = [
            (1, LeaseEventKind::Requested),
            (1, acquired(1)),
            (2, acted(1, true)),
        ];
        assert_eq!(findings(&script).len(), 1);
    }
}
