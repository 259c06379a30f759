//! Estimates the size of a peer message on the wire. The byte limits of queues and frames are
//! measured with this estimate.

use bytes::Bytes;
use meridian_causal::Content;
use meridian_core::api::backup::{BackupAsk, Changed};
use meridian_core::api::inner::{InnerRequest, InnerResponse};
use meridian_core::api::message::{PeerMessage, RaftSnapshot, Replication};
use meridian_core::api::request::{Answer, Query, Request, Response};
use meridian_core::api::transaction::ActionResult;
use meridian_core::api::write::Effect;

use crate::convert::transactions;

/// Estimated size of a message, excluding its keys and values.
const BASE: usize = 64;

/// Estimated size of an effect, excluding its key and value.
const EFFECT_BASE: usize = 96;

pub(crate) fn weight(message: &PeerMessage) -> usize {
    let body = match message {
        PeerMessage::Raft { group: _, message } => {
            let entries = message
                .entries
                .iter()
                .map(|entry| entry.data.len() + entry.context.len() + BASE)
                .sum();
            message
                .snapshot
                .as_ref()
                .map_or(0, |snapshot| snapshot.data.len())
                .saturating_add(entries)
        }
        PeerMessage::Forward { request, .. } => request_weight(request),
        PeerMessage::Forwarded { result, .. } => match &**result {
            Ok(response) => response_weight(response),
            Err(_) => BASE,
        },
        PeerMessage::Replication { body, .. } => replication_weight(body),
        PeerMessage::RaftSnapshot { group: _, body } => match body {
            RaftSnapshot::Page { records, .. } => pairs(records),
            RaftSnapshot::Fetch { after, .. } => after.len(),
            RaftSnapshot::Lost { .. } => 0,
        },
        PeerMessage::Admission(_) => BASE,
        PeerMessage::Detour(detour) => weight(&detour.message),
    };
    body + BASE
}

fn replication_weight(body: &Replication) -> usize {
    match body {
        Replication::Subscribe { known, relay, .. } => BASE * (known.len() + relay.len() + 1),
        Replication::Effects { effects, .. } => effects.iter().map(effect_weight).sum(),
        Replication::CompareRanges { ranges, .. } => {
            ranges.iter().map(|(to, _)| to.len() + BASE).sum()
        }
        Replication::CompareStates { states, .. } => pairs(states),
        Replication::CompareRecalled { operations, .. } => pairs(operations),
        Replication::MustCompare
        | Replication::CompareOpen { .. }
        | Replication::CompareOpened { .. }
        | Replication::CompareHashes { .. }
        | Replication::CompareFetch { .. }
        | Replication::CompareRecall { .. }
        | Replication::CompareLost { .. } => BASE,
    }
}

fn effect_weight(effect: &Effect) -> usize {
    effect.key.len() + content(&effect.content) + EFFECT_BASE
}

fn request_weight(request: &Request) -> usize {
    match request {
        Request::Write(write)
        | Request::LeasedWrite { write, .. }
        | Request::WriteAt { write, .. } => write.key.len() + content(&write.content) + BASE,
        Request::Transact(transaction) => transactions::size_bytes(transaction) + BASE,
        Request::Read(read) => match &read.query {
            Query::Validate { compare, .. } => transactions::compare_bytes(compare) + BASE,
            Query::Get { .. }
            | Query::Scan { .. }
            | Query::Digest { .. }
            | Query::Count { .. }
            | Query::Examine { .. }
            | Query::Metadata { .. }
            | Query::Range { .. } => BASE,
            Query::Returned { from, .. } | Query::Changed(Changed { from, .. }) => {
                from.len() + BASE
            }
            Query::Touched(asked) => asked.prefix.len() + BASE,
            Query::Leases { names, .. } => names.iter().map(Bytes::len).sum::<usize>() + BASE,
        },
        Request::KeyspaceCreate(_)
        | Request::KeyspaceDelete { .. }
        | Request::KeyspaceAlter(_)
        | Request::AlterReport { .. }
        | Request::Nodes(_)
        | Request::Users(_)
        | Request::Conflicts(_)
        | Request::Reincarnate { .. }
        | Request::Lag { .. }
        | Request::ViewOpen { .. }
        | Request::ViewClose { .. }
        | Request::LeaseAcquire(_)
        | Request::LeaseRenew { .. }
        | Request::LeaseEnd { .. }
        | Request::Mirrors { .. }
        | Request::UpgradeFinish
        | Request::Groups
        | Request::Copies => BASE,
        Request::Backup(ask) => backup_weight(ask) + BASE,
        Request::AtHome(inner) => request_weight(inner),
        Request::Inner(inner) => inner_weight(inner),
    }
}

fn backup_weight(ask: &BackupAsk) -> usize {
    match ask {
        BackupAsk::RestoreWrite(restored) => restored.effects.iter().map(effect_weight).sum(),
        BackupAsk::Begins { .. }
        | BackupAsk::Whole { .. }
        | BackupAsk::RestoreBegin(_)
        | BackupAsk::RestoreEnd { .. } => BASE,
    }
}

fn inner_weight(inner: &InnerRequest) -> usize {
    match inner {
        InnerRequest::Prepare(prepare) => prepare.part.encoded_bytes() + BASE,
        InnerRequest::ViewConfirm { pins, .. } => pins.len() * 16 + BASE,
        InnerRequest::Resolve { .. }
        | InnerRequest::Inquire { .. }
        | InnerRequest::ViewPin { .. }
        | InnerRequest::Measure { .. }
        | InnerRequest::Read { .. }
        | InnerRequest::ViewDrop { .. }
        | InnerRequest::MirrorCut { .. }
        | InnerRequest::MirrorPointer { .. } => BASE,
        InnerRequest::Handover(request) => request.encoded_bytes() + BASE,
        InnerRequest::Held { key, .. } => key.len() + BASE,
        InnerRequest::MirrorFetch(fetch) => {
            let known = fetch.known.iter();
            let known: usize = known.map(|(end, _)| end.len() + BASE).sum();
            fetch.from.len() + known + BASE
        }
        InnerRequest::MirrorReceive { order, .. } => {
            order.as_ref().map_or(0, |order| order.cut.pins.len() * 8) + BASE
        }
    }
}

fn response_weight(response: &Response) -> usize {
    match response {
        Response::Read(answer) => answer_weight(answer),
        Response::Mirror(status) => status.zones.len() * BASE,
        Response::Transacted(transacted) => transacted.results.iter().map(result_weight).sum(),
        Response::Written(_)
        | Response::Counted(..)
        | Response::LeasesFreed(_)
        | Response::KeyspaceCreated(_)
        | Response::KeyspaceDeleted(_)
        | Response::NodeChanged(_)
        | Response::ZoneAdded(_)
        | Response::UsersChanged(_)
        | Response::KeyspaceAltered { .. }
        | Response::Lag(_)
        | Response::ViewOpened(_)
        | Response::ViewClosed
        | Response::LeaseHeld(_)
        | Response::LeaseEnded
        | Response::MirrorShown(_)
        | Response::Groups(_)
        | Response::Backup(_)
        | Response::Copies(_) => BASE,
        Response::Inner(inner) => match &**inner {
            InnerResponse::Voted(vote) => {
                let read = vote.then.iter().chain(&vote.otherwise);
                read.map(siblings).sum::<usize>() + BASE
            }
            InnerResponse::Measured { received, ages, .. } => {
                (received.len() + ages.len()) * 16 + BASE
            }
            InnerResponse::Resolved
            | InnerResponse::Inquired(_)
            | InnerResponse::ViewPinned { .. }
            | InnerResponse::ViewConfirmed
            | InnerResponse::MirrorWait
            | InnerResponse::MirrorPart(_) => BASE,
            InnerResponse::Held(held) => siblings(&held.set) + held.seen.len() * 16 + BASE,
            InnerResponse::HandoverPage(page) => page.encoded_bytes() + BASE,
            InnerResponse::MirrorPage(page) => page.shipped_bytes() + BASE,
            InnerResponse::MirrorCut { offer } => {
                offer.as_ref().map_or(0, |(cut, _)| cut.pins.len() * 8) + BASE
            }
            InnerResponse::MirrorPointed(shown) => {
                let pins = shown.as_ref().map_or(0, |(shown, _)| shown.cut.pins.len());
                pins * 8 + BASE
            }
        },
    }
}

fn answer_weight(answer: &Answer) -> usize {
    match answer {
        Answer::Key(set) | Answer::Examined { set, .. } => siblings(set),
        Answer::Page { keys, .. } | Answer::Range { keys, .. } => keys
            .iter()
            .map(|(key, set)| key.len() + siblings(set))
            .sum(),
        Answer::Leases(leases) => leases.len() * BASE,
        Answer::Shown(shown) => answer_weight(&shown.answer) + shown.seen.len() * 16 + BASE,
        Answer::Digest(_) | Answer::Count(_) | Answer::Holds(_) => BASE,
        Answer::Returned { rows, .. } => rows
            .iter()
            .map(|row| row.key.len() + (1 + row.writes.len()) * BASE)
            .sum(),
        Answer::Changed(page) => {
            let keys = page.keys.iter();
            keys.map(|key| key.key.len() + siblings(&key.set) + BASE)
                .sum()
        }
        Answer::Touched(touched) => {
            let keys = touched.keys.iter().flatten();
            keys.map(Bytes::len).sum::<usize>() + BASE
        }
        Answer::Mirrored(answer, _) => answer_weight(answer) + BASE,
    }
}

fn result_weight(result: &ActionResult) -> usize {
    match result {
        ActionResult::Got(set) => siblings(set) + BASE,
        ActionResult::Written(_) => BASE,
    }
}

fn siblings(set: &meridian_causal::SiblingSet) -> usize {
    set.siblings()
        .iter()
        .map(|sibling| content(&sibling.content) + EFFECT_BASE)
        .sum()
}

fn content(content: &Content) -> usize {
    content.size_bytes()
}

fn pairs(pairs: &[(Bytes, Bytes)]) -> usize {
    pairs
        .iter()
        .map(|(key, value)| key.len() + value.len() + BASE)
        .sum()
}
