//! Delivers the results of concurrent operations in request order. A result is delivered as soon as
//! it is final and all earlier results have been delivered.

use super::OpResult;

/// A reorder buffer for the results of one batch of operations.
pub(crate) struct ResultReorderBuffer<F> {
    /// The undelivered results, by operation index. An entry is `None` until its result arrives,
    /// and again after delivery.
    results: Vec<Option<OpResult>>,
    delivered: usize,
    on_result: F,
}

impl<F: FnMut(OpResult)> ResultReorderBuffer<F> {
    pub(crate) fn new(count: usize, on_result: F) -> Self {
        Self {
            results: (0..count).map(|_| None).collect(),
            delivered: 0,
            on_result,
        }
    }

    /// Records the result of the operation at `index`, and delivers all results that are now ready.
    /// A result for which `is_retryable` returns true blocks the later ones, because a retry may
    /// still replace it.
    pub(crate) fn record(
        &mut self,
        index: usize,
        result: OpResult,
        is_retryable: impl Fn(&OpResult) -> bool,
    ) {
        if let Some(slot) = self.results.get_mut(index) {
            *slot = Some(result);
        }
        while self.peek().is_some_and(|result| !is_retryable(result)) {
            self.deliver_next();
        }
    }

    /// Treats the results that have arrived for the indexes below `until` as final, and delivers
    /// them in order.
    pub(super) fn deliver_until(&mut self, until: usize) {
        while self.delivered < until && self.peek().is_some() {
            self.deliver_next();
        }
    }

    /// Returns the results that have arrived but have not been delivered, each with its index.
    pub(super) fn undelivered(&self) -> impl DoubleEndedIterator<Item = (usize, &OpResult)> {
        let entries = self.results.iter().enumerate().skip(self.delivered);
        entries.filter_map(|(index, result)| Some((index, result.as_ref()?)))
    }

    fn peek(&self) -> Option<&OpResult> {
        self.results.get(self.delivered)?.as_ref()
    }

    fn deliver_next(&mut self) {
        if let Some(result) = self.results.get_mut(self.delivered).and_then(Option::take) {
            self.delivered += 1;
            (self.on_result)(result);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::kv::v1 as kv;

    use super::*;
    use meridian_node_server::service::WireResponse;

    fn sum(number: i64) -> WireResponse {
        WireResponse::Write(kv::WriteResponse {
            number: Some(number),
            ..kv::WriteResponse::default()
        })
    }

    fn number(result: &OpResult) -> Option<i64> {
        match result {
            Ok(WireResponse::Write(write)) => write.number,
            Ok(_) | Err(_) => None,
        }
    }

    #[test]
    fn result_waits_for_earlier_results_but_not_for_later_ones() {
        let mut delivered = Vec::new();
        let mut pipeline = ResultReorderBuffer::new(4, |result| delivered.push(number(&result)));
        let rejected = || Err(Box::new(kv::Error::default()));
        pipeline.record(0, Ok(sum(0)), Result::is_err);
        pipeline.record(2, Ok(sum(2)), Result::is_err);
        pipeline.record(1, rejected(), Result::is_err);
        let indexes: Vec<usize> = pipeline.undelivered().map(|(index, _)| index).collect();
        assert_eq!(
            indexes,
            [1, 2],
            "the first is on its way, the last has not come"
        );
        pipeline.record(1, Ok(sum(1)), Result::is_err);
        pipeline.record(3, rejected(), Result::is_err);
        pipeline.deliver_until(4);
        assert_eq!(delivered, [Some(0), Some(1), Some(2), None]);
    }
}
