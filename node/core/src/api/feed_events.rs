//! The pages of a watch, which may carry the states of the changed keys. See `docs/internals/watch.md`.
//!
//! They are sent between nodes from feature level `FEED_STATES` on. Before that, `feed` has the messages.

use bytes::Bytes;
use meridian_causal::{Incarnation, SiblingSet, VersionVector};
use serde::{Deserialize, Serialize};

use crate::api::feed::{FeedCursor, FeedPage, FeedRequest};
use crate::api::omitted_writers::OmittedWriters;
use crate::api::watch::{WatchPageLimits, WatchSelection, WatchedChange};

/// The size that estimates allow for a sibling, apart from its content.
const SIBLING_BYTES: usize = 96;

/// A watcher's position in one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor {
    /// The changes that the watcher has passed, and that its states reflect.
    pub feed: FeedCursor,
    /// The former writers that `feed` leaves out.
    pub omitted: Option<OmittedWriters>,
    /// Whether its states hide the losers of conflicts. `None` if it has received no states.
    pub hides_losers: Option<bool>,
    /// What its states have or lack beyond `feed`.
    pub pending: PendingStates,
}

/// The differences between a watcher's states and its position. They are empty once it has caught up.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingStates {
    /// The writes that it has received in another zone, and must pass again because this one lacked them.
    pub reported: VersionVector,
    /// The writes that its states reflect, although it has not passed them yet.
    pub exposed: VersionVector,
    /// The key from which conflicts must be sent again, because the conflict policy has changed.
    pub conflicts_from: Option<Bytes>,
}

/// A request for a watcher's next page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsRequest {
    /// The changes to skip.
    pub after: WatchCursor,
    /// The writers in `after` of which no more writes can arrive.
    pub finished: Vec<Incarnation>,
    /// The watched keys.
    pub selection: WatchSelection,
    /// The limits of the page. With 0 changes, the request only checks the cursor.
    pub limits: WatchPageLimits,
    /// Whether the events carry states instead of the written contents.
    pub wants_states: bool,
    /// Whether the cursors may omit writers.
    pub may_omit: bool,
}

/// One event of a page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FeedEvent {
    /// The change. It has no content if there is a `state`.
    pub change: WatchedChange,
    /// The versions that a read returns, after this change or a later one.
    pub state: Option<SiblingSet>,
    /// Whether the event only corrects the state, and reports no new write or expiry.
    pub is_repeat: bool,
    /// The cursor that follows the event.
    pub after: WatchCursor,
}

/// A watcher's next events.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct EventsPage {
    /// The events.
    pub events: Vec<FeedEvent>,
    /// The cursor that follows the page.
    pub through: WatchCursor,
    /// Whether more changes follow.
    pub more: bool,
    /// The time at which the zone logged the page's first change, watched or not.
    pub first_logged_ms: Option<u64>,
}

impl WatchCursor {
    /// Returns the named writes that the watcher has passed or seen.
    pub fn seen(&self) -> VersionVector {
        let mut seen = self.feed.delivered.clone().unwrap_or_default();
        seen.join(&self.pending.reported);
        seen.join(&self.pending.exposed);
        seen
    }

    /// Returns an upper bound of the encoded size.
    pub fn encoded_bytes(&self) -> usize {
        let PendingStates {
            reported,
            exposed,
            conflicts_from,
        } = &self.pending;
        let key_bytes = conflicts_from.as_ref().map_or(0, Bytes::len);
        self.feed.encoded_bytes() + 20 * (reported.len() + exposed.len()) + key_bytes + 32
    }
}

impl From<FeedCursor> for WatchCursor {
    fn from(feed: FeedCursor) -> Self {
        Self {
            feed,
            omitted: None,
            hides_losers: None,
            pending: PendingStates::default(),
        }
    }
}

impl FeedEvent {
    /// Returns the event of a watch without states.
    pub const fn written(change: WatchedChange, after: WatchCursor) -> Self {
        Self {
            change,
            state: None,
            is_repeat: false,
            after,
        }
    }

    /// Returns the approximate size in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        let state_bytes = self.state.as_ref().map_or(0, |state| {
            let context = state.context();
            let contents = state
                .siblings()
                .iter()
                .map(|one| one.content.size_bytes() + SIBLING_BYTES);
            contents.sum::<usize>() + 20 * (context.vector().len() + context.dots().len())
        });
        self.change.size_bytes() + state_bytes + self.after.encoded_bytes()
    }
}

impl EventsPage {
    /// Returns a page without events.
    pub const fn empty(through: WatchCursor, more: bool) -> Self {
        Self {
            events: Vec::new(),
            through,
            more,
            first_logged_ms: None,
        }
    }

    /// Returns the approximate size in memory and on the wire.
    pub fn size_bytes(&self) -> usize {
        let sizes = self.events.iter().map(FeedEvent::size_bytes);
        sizes.sum::<usize>() + self.through.encoded_bytes()
    }
}

impl From<FeedRequest> for EventsRequest {
    fn from(request: FeedRequest) -> Self {
        Self {
            after: request.after.into(),
            finished: request.finished,
            selection: request.selection,
            limits: request.limits,
            wants_states: false,
            may_omit: false,
        }
    }
}

impl From<EventsRequest> for FeedRequest {
    fn from(request: EventsRequest) -> Self {
        Self {
            after: request.after.feed,
            finished: request.finished,
            selection: request.selection,
            limits: request.limits,
        }
    }
}

impl From<FeedPage> for EventsPage {
    fn from(page: FeedPage) -> Self {
        let events = page.events.into_iter();
        Self {
            events: events
                .map(|(change, cursor)| FeedEvent::written(change, cursor.into()))
                .collect(),
            through: page.through.into(),
            more: page.more,
            first_logged_ms: page.first_logged_ms,
        }
    }
}

impl From<EventsPage> for FeedPage {
    fn from(page: EventsPage) -> Self {
        let events = page.events.into_iter();
        Self {
            events: events
                .map(|event| (event.change, event.after.feed))
                .collect(),
            through: page.through.feed,
            more: page.more,
            first_logged_ms: page.first_logged_ms,
        }
    }
}
