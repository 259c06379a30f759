//! Boxed result streams that callers can use without `pin!` or importing `StreamExt`.

use crate::values::entry::Entry;

macro_rules! streams {
    ($($(#[$doc:meta])* $name:ident: $(#[$next:meta])* $item:ty;)*) => {$(
        $(#[$doc])*
        pub struct $name(std::pin::Pin<Box<dyn futures::Stream<Item = Result<$item, $crate::values::error::Error>> + Send>>);

        impl $name {
            pub(crate) fn new(
                stream: impl futures::Stream<Item = Result<$item, $crate::values::error::Error>> + Send + 'static,
            ) -> Self {
                Self(Box::pin(stream))
            }

            $(#[$next])*
            pub async fn next(&mut self) -> Option<Result<$item, $crate::values::error::Error>> {
                futures::StreamExt::next(&mut self.0).await
            }
        }

        impl futures::Stream for $name {
            type Item = Result<$item, $crate::values::error::Error>;

            fn poll_next(
                mut self: std::pin::Pin<&mut Self>,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Option<Self::Item>> {
                self.0.as_mut().poll_next(context)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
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
}

pub(crate) use streams;
