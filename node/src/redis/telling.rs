//! Delivers the results of concurrent operations in request order. A result is delivered as soon as
//! it is final and all earlier results have been delivered.

use super::asking::Answer;

/// A reorder buffer for the results of one batch of operations.
pub(super) struct Telling<F> {
    /// The undelivered results, by operation index. An entry is `None` until its result arrives,
    /// and again after delivery.
    answers: Vec<Option<Answer>>,
    told: usize,
    tell: F,
}

impl<F: FnMut(Answer)> Telling<F> {
    pub(super) fn new(count: usize, tell: F) -> Self {
        Self {
            answers: (0..count).map(|_| None).collect(),
            told: 0,
            tell,
        }
    }

    /// Records a result, and delivers all results that are now ready. A result for which
    /// `is_retryable` returns true may still be replaced, so it blocks the later results until
    /// then.
    pub(super) fn take(&mut self, place: usize, answer: Answer, is_open: impl Fn(&Answer) -> bool) {
        if let Some(kept) = self.answers.get_mut(place) {
            *kept = Some(answer);
        }
        while self.next().is_some_and(|answer| !is_open(answer)) {
            self.tell_next();
        }
    }

    /// Treats the results that have arrived for the indexes below `until` as final, and delivers
    /// them in order.
    pub(super) fn settle(&mut self, until: usize) {
        while self.told < until && self.next().is_some() {
            self.tell_next();
        }
    }

    /// Returns the results that have arrived but have not been delivered, each with its index.
    pub(super) fn untold(&self) -> impl DoubleEndedIterator<Item = (usize, &Answer)> {
        let untold = self.answers.iter().enumerate().skip(self.told);
        untold.filter_map(|(place, answer)| Some((place, answer.as_ref()?)))
    }

    fn next(&self) -> Option<&Answer> {
        self.answers.get(self.told)?.as_ref()
    }

    fn tell_next(&mut self) {
        if let Some(answer) = self.answers.get_mut(self.told).and_then(Option::take) {
            self.told += 1;
            (self.tell)(answer);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_proto::kv::v1 as kv;

    use super::*;
    use crate::service::Worded;

    fn sum(number: i64) -> Worded {
        Worded::Write(kv::WriteResponse {
            number: Some(number),
            ..kv::WriteResponse::default()
        })
    }

    fn number(answer: &Answer) -> Option<i64> {
        match answer {
            Ok(Worded::Write(write)) => write.number,
            Ok(_) | Err(_) => None,
        }
    }

    #[test]
    fn an_answer_is_told_once_those_before_it_are_and_waits_for_no_later_one() {
        let mut told = Vec::new();
        let mut telling = Telling::new(4, |answer| told.push(number(&answer)));
        let refused = || Err(Box::new(kv::Error::default()));
        telling.take(0, Ok(sum(0)), Result::is_err);
        telling.take(2, Ok(sum(2)), Result::is_err);
        telling.take(1, refused(), Result::is_err);
        let places: Vec<usize> = telling.untold().map(|(place, _)| place).collect();
        assert_eq!(
            places,
            [1, 2],
            "the first is on its way, the last has not come"
        );
        telling.take(1, Ok(sum(1)), Result::is_err);
        telling.take(3, refused(), Result::is_err);
        telling.settle(4);
        assert_eq!(told, [Some(0), Some(1), Some(2), None]);
    }
}
