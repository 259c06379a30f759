//! Boxed result streams that callers can use without `pin!` or importing `StreamExt`.

use std::fmt;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::{Stream, StreamExt as _};

use crate::entry::Entry;
use crate::error::Error;
use crate::watch::{Followed, WatchEvent};

macro_rules! streams {
    ($($(#[$doc:meta])* $name:ident: $(#[$next:meta])* $item:ty;)*) => {$(
        $(#[$doc])*
        pub struct $name(Pin<Box<dyn Stream<Item = Result<$item, Error>> + Send>>);

        impl $name {
            pub(crate) fn new(
                stream: impl Stream<Item = Result<$item, Error>> + Send + 'static,
            ) -> Self {
                Self(Box::pin(stream))
            }

            $(#[$next])*
            pub async fn next(&mut self) -> Option<Result<$item, Error>> {
                self.0.next().await
            }
        }

        impl Stream for $name {
            type Item = Result<$item, Error>;

            fn poll_next(
                mut self: Pin<&mut Self>,
                context: &mut Context<'_>,
            ) -> Poll<Option<Self::Item>> {
                self.0.as_mut().poll_next(context)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(stringify!($name))
            }
        }
    )*};
}

streams! {
    /// A stream of the entries of a scan, in key order. It ends after the first error.
    Entries:
    /// Returns the next entry, or `None` after the last one.
    Entry;

    /// A stream of the changes that a watch receives. It resumes after outages, and ends after a
    /// permanent error.
    Changes:
    /// Waits for the next change. This method is cancel safe: dropping the future loses no change.
    WatchEvent;

    /// A stream of the current entries under a prefix and then their changes, returned by
    /// [`Keyspace::follow`](crate::Keyspace::follow).
    ///
    /// It resumes after outages, and ends after a permanent error.
    Follow:
    /// Waits for the next item. This method is cancel safe: dropping the future loses no item.
    Followed;
}
