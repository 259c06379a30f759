//! Serves the pages of initial copies. Each is read in the background, while the receiver still stores the
//! previous one.

use std::sync::Arc;

use bytes::Bytes;
use meridian_storage::BackgroundRead;

use crate::api::peer_message::ReplicationMessage;
use crate::error::Error;
use crate::ids::{GroupId, NodeId};
use crate::limits::ANTI_ENTROPY_QUEUE_RECORDS;
use crate::replication::ReplicationContext;
use crate::replication::sender::{AntiEntropyView, EffectSender};
use crate::shard::replication::copy_page::{CopyPage, CopyRequest};

/// The page of a view that its receiver needs next.
pub(in crate::replication) struct NextPage {
    from: Bytes,
    read: BackgroundRead<Result<CopyPage, Error>>,
    /// The node that has requested the page, if any has yet.
    requester: Option<NodeId>,
}

impl NextPage {
    pub(in crate::replication) const fn is_requested(&self) -> bool {
        self.requester.is_some()
    }
}

impl AntiEntropyView {
    /// Handles the request of `node` for the page that starts at `from`.
    pub(super) fn request_page(
        &mut self,
        group: GroupId,
        from: Bytes,
        node: NodeId,
        context: &ReplicationContext<'_>,
    ) {
        self.used_at = context.now;
        let prefetched = self.next_page.take().filter(|page| page.from == from);
        let page = prefetched.unwrap_or_else(|| self.read_page(group, from, context));
        self.next_page = Some(NextPage {
            requester: Some(node),
            ..page
        });
    }

    fn read_page(&self, group: GroupId, from: Bytes, context: &ReplicationContext<'_>) -> NextPage {
        let (share, config) = (context.anti_entropy_share, context.config);
        let request = CopyRequest {
            prefix: group.into(),
            filter: self.filter,
            from: from.clone(),
            bytes_max: share.of(2 * config.bounds.snapshot_page_bytes),
            others_max: share.of(ANTI_ENTROPY_QUEUE_RECORDS),
            keeps_foreign_keys: config.injected_bugs.copy_keeps_foreign_keys.is_on(),
        };

        let view = Arc::clone(&self.view);
        NextPage {
            from,
            read: BackgroundRead::start(context.engine, move || request.read(&*view)),
            requester: None,
        }
    }

    /// Returns the requested page with its requester, once it has been read.
    fn take_page(&mut self) -> Option<(NodeId, Result<CopyPage, Error>)> {
        let next = self.next_page.as_ref()?;
        let taken = (next.requester?, next.read.take()?);
        self.next_page = None;
        Some(taken)
    }
}

impl EffectSender {
    /// Sends the requested pages that have been read, and starts to read those that follow.
    pub(in crate::replication) fn send_copied_pages(
        &mut self,
        group: GroupId,
        context: &mut ReplicationContext<'_>,
    ) {
        for (&session, view) in &mut self.views {
            let Some((node, page)) = view.take_page() else {
                continue;
            };
            let Some(CopyPage { plain, others }) = context.out.ok_or_report(page) else {
                continue;
            };

            view.unhashed_from = Some(others.to.clone()).filter(|to| !to.is_empty());
            let next = view.unhashed_from.clone();
            view.next_page = next.map(|from| view.read_page(group, from, context));
            let page = ReplicationMessage::AntiEntropyCopied {
                session,
                plain,
                others,
            };
            context.send(group, view.receiver, node, page);
        }
    }
}
