//! One attempt of an interactive transaction. `meridian/transactions.py` retries the transaction
//! after a conflict.

use std::time::{Duration, Instant};

use meridian_client::{Error, Fields, KeyRange, Txn, TxnOptions};
use pyo3::prelude::*;

use crate::collections::{MemberRequest, to_pairs};
use crate::errors::CallError;
use crate::keyspace::Keyspace;
use crate::options::{
    ConsistencyLevel, KeyRangeParams, SumLimits, field_changes, sum_range, value_error,
};
use crate::pending_call::Pending;
use crate::results::EntryDict;
use crate::runtime::ProcessLocal;

/// The Python handle to one attempt of a transaction.
#[pyclass(frozen, module = "meridian._native")]
pub(crate) struct Transaction(ProcessLocal<Txn>);

impl Transaction {
    fn buffer(&self, write: impl FnOnce(&Txn) -> Result<(), Error>) -> PyResult<()> {
        write(self.0.get()?)
            .map_err(|error| Python::attach(|py| CallError::from(error).into_exception(py)))
    }
}

#[pymethods]
impl Transaction {
    #[new]
    fn new(
        keyspace: &Keyspace,
        operations_max: usize,
        duration_ms: Option<u64>,
        level: Option<ConsistencyLevel>,
        op_id: Option<&str>,
    ) -> PyResult<Self> {
        let (defaults, mut client) = (TxnOptions::default(), keyspace.client()?);
        let duration = duration_ms.map(Duration::from_millis);
        if let Some(deadline) = duration.and_then(|duration| Instant::now().checked_add(duration)) {
            client = client.waiting_for_rate_limit_until(deadline);
        }
        let txn = client.begin(&TxnOptions {
            operations_max,
            duration_max: duration.unwrap_or(defaults.duration_max),
            ..defaults
        });
        if let Some(level) = level {
            txn.set_level(level.to_write_level()?);
        }
        if let Some(op_id) = op_id {
            txn.set_op_id(op_id.parse().map_err(value_error)?);
        }
        Ok(Self(ProcessLocal::new(txn)))
    }

    fn continue_from(&self, lost: &Self) -> PyResult<()> {
        self.0.get()?.continue_from(lost.0.get()?);
        Ok(())
    }

    /// Reads the last entries of a range. The call resolves to a list of them, in descending order.
    fn last(&self, range: KeyRangeParams, limit: usize) -> PyResult<Pending> {
        let (txn, range) = (self.0.get()?.clone(), KeyRange::from(range));
        Ok(Pending::new(async move {
            Ok(EntryDict::from_all(txn.last_entries(&range, limit).await?))
        }))
    }

    fn run(&self, key: Vec<u8>, request: MemberRequest) -> PyResult<Pending> {
        let (txn, operation) = (self.0.get()?.clone(), request.into_operation()?);
        Ok(Pending::new(async move {
            let result = txn.run(key, operation).await?;
            Ok((result.count, to_pairs(result.members)))
        }))
    }

    fn change_members(&self, key: Vec<u8>, request: MemberRequest) -> PyResult<()> {
        let operation = request.into_operation()?;
        self.buffer(|txn| txn.change_members(key, operation))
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
            Ok(EntryDict::from_all(txn.entries(&range).await?))
        }))
    }

    fn fields(&self, key: Vec<u8>) -> PyResult<Pending> {
        let txn = self.0.get()?.clone();
        Ok(Pending::new(async move { Ok(txn.fields(key).await?) }))
    }

    fn text_fields(&self, key: Vec<u8>) -> PyResult<Pending> {
        let txn = self.0.get()?.clone();
        Ok(Pending::new(async move {
            Ok(txn.entry(key).await?.text_fields()?)
        }))
    }

    fn put(
        &self,
        key: Vec<u8>,
        value: Vec<u8>,
        ttl_ms: Option<u64>,
        keep_ttl: bool,
    ) -> PyResult<()> {
        self.buffer(|txn| match ttl_ms {
            Some(ttl_ms) => txn.put_for(key, value, Duration::from_millis(ttl_ms)),
            None if keep_ttl => txn.put_keeping_ttl(key, value),
            None => txn.put(key, value),
        })
    }

    fn delete(&self, key: Vec<u8>) -> PyResult<()> {
        self.buffer(|txn| txn.delete(key))
    }

    fn add(&self, key: Vec<u8>, by: i64, limits: SumLimits) -> PyResult<()> {
        self.buffer(|txn| txn.add_within(key, by, sum_range(limits)))
    }

    fn expire(&self, key: Vec<u8>, ttl_ms: Option<u64>) -> PyResult<()> {
        self.buffer(|txn| txn.expire(key, ttl_ms.map(Duration::from_millis)))
    }

    /// Sets fields of a map, and deletes those whose value is `None`.
    fn write_fields(&self, key: Vec<u8>, values: Vec<(Vec<u8>, Option<Vec<u8>>)>) -> PyResult<()> {
        self.buffer(|txn| txn.change_fields(key, field_changes(values)))
    }

    fn add_to_field(
        &self,
        key: Vec<u8>,
        name: Vec<u8>,
        by: i64,
        limits: SumLimits,
    ) -> PyResult<()> {
        self.buffer(|txn| {
            txn.change_fields(key, Fields::new().add_within(name, by, sum_range(limits)))
        })
    }

    fn commit(&self) -> PyResult<Pending> {
        let txn = self.0.get()?.clone();
        Ok(Pending::without_result(async move {
            txn.commit().await?;
            Ok(())
        }))
    }

    fn check_op_id(&self) -> PyResult<Pending> {
        let txn = self.0.get()?.clone();
        Ok(Pending::without_result(async move {
            Ok(txn.check_op_id().await?)
        }))
    }

    fn abort_checked(&self) -> PyResult<Pending> {
        let txn = self.0.get()?.clone();
        Ok(Pending::without_result(async move {
            Ok(txn.abort_checked().await?)
        }))
    }

    fn abort(&self) -> PyResult<()> {
        self.0.get()?.clone().abort();
        Ok(())
    }
}
