//! One attempt of an interactive transaction. `meridian/transaction.py` retries the transaction
//! after a conflict.

use std::time::Duration;

use meridian_client::{KeyRange, Txn, TxnOptions};
use pyo3::prelude::*;

use crate::errors::CallError;
use crate::keyspace::Keyspace;
use crate::options::KeyRangeParams;
use crate::pending_call::Pending;
use crate::results::EntryDict;
use crate::runtime::ProcessLocal;

/// The Python handle to one attempt of a transaction.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Transaction(ProcessLocal<Txn>);

#[pymethods]
impl Transaction {
    #[new]
    fn new(keyspace: &Keyspace, operations_max: usize, duration_ms: u64) -> PyResult<Self> {
        let options = TxnOptions {
            operations_max,
            duration_max: Duration::from_millis(duration_ms),
            ..TxnOptions::default()
        };
        Ok(Self(ProcessLocal::new(keyspace.client()?.begin(&options))))
    }

    fn get(&self, key: Vec<u8>) -> PyResult<Pending> {
        let txn = self.0.get()?.clone();
        Ok(Pending::new(async move {
            Ok(EntryDict::from(txn.entry(key).await?))
        }))
    }

    /// Reads a range. The call resolves to a list of all its entries.
    fn scan(&self, range: KeyRangeParams) -> PyResult<Pending> {
        let (txn, range) = (self.0.get()?.clone(), KeyRange::from(range));
        Ok(Pending::new(async move {
            let entries = txn.entries(&range).await?.into_iter();
            Ok(entries.map(EntryDict::from).collect::<Vec<_>>())
        }))
    }

    fn put(&self, py: Python<'_>, key: Vec<u8>, value: Vec<u8>) -> PyResult<()> {
        let put = self.0.get()?.put(key, value);
        put.map_err(|error| CallError::from(error).into_exception(py))
    }

    fn delete(&self, py: Python<'_>, key: Vec<u8>) -> PyResult<()> {
        let deleted = self.0.get()?.delete(key);
        deleted.map_err(|error| CallError::from(error).into_exception(py))
    }

    fn commit(&self) -> PyResult<Pending> {
        let txn = self.0.get()?.clone();
        Ok(Pending::without_result(async move {
            txn.commit().await?;
            Ok(())
        }))
    }

    fn abort(&self) -> PyResult<()> {
        self.0.get()?.clone().abort();
        Ok(())
    }
}
