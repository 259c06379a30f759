//! The methods of [`Keyspace`] that run transactions with default options.

use super::{Txn, TxnOptions, View};
use crate::keys::keyspace::Keyspace;
use crate::values::error::Error;

impl Keyspace {
    /// Runs `body` in an optimistic transaction and returns its result.
    ///
    /// The writes are committed atomically, and only if none of the data that the body read has
    /// changed. After a conflict, the body runs again with a fresh clone of its captured variables.
    ///
    /// If the body returns an error, the transaction ends without effect. Return [`Error::abort`]
    /// to abort on purpose. [`Client::txn`] accepts other limits and also returns details of the
    /// commit.
    ///
    /// ```no_run
    /// # async fn example(shop: meridian_client::Keyspace, order: String) -> Result<(), meridian_client::Error> {
    /// use meridian_client::Error;
    ///
    /// shop.txn(async |txn| {
    ///     if txn.get(&order).await?.found {
    ///         return Err(Error::abort("ordered already"));
    ///     }
    ///     txn.put(&order, "lamp")
    /// }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn txn<F, Fut, T>(&self, body: F) -> Result<T, Error>
    where
        F: FnOnce(Txn) -> Fut + Clone,
        Fut: Future<Output = Result<T, Error>>,
    {
        let committed = self.client().txn(&TxnOptions::default(), body).await?;
        Ok(committed.value)
    }

    /// Opens a [`View`], a consistent read-only snapshot of the whole keyspace.
    pub async fn view(&self) -> Result<View, Error> {
        self.client().view().await
    }
}
