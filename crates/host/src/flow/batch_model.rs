//! The time of each sort of command, from the total times of batches that mix them.
//!
//! A batch takes a fixed time for its commit, and a time for each command that depends on its
//! source. The batches differ in their composition, so a Kalman filter can separate these times.
//! Under steady load they differ only a little. A simple gradient method would then need minutes.

use crate::small::SortedMap;

/// The filter needs the square of its size in time and memory. So further sources share one time.
const MAX_SOURCES: usize = 30;
/// The standard deviation of the time of a batch, as a part of it and at least. The floor keeps
/// the covariances far from rounding errors.
const NOISE: f64 = 0.1;
const MIN_NOISE: f64 = 1e-4;
/// The part by which a time usually changes from one batch to the next.
const DRIFT: f64 = 0.04;
/// The part of an error that may come from a sudden change of each time.
const SURPRISE: f64 = 0.25;

/// All times are seconds. The position 0 is that of the commit.
pub(super) struct BatchModel<S> {
    positions: SortedMap<S, usize>,
    times: Vec<f64>,
    covariances: Vec<Vec<f64>>,
}

impl<S: Copy + Ord> BatchModel<S> {
    pub(super) fn new() -> Self {
        Self {
            positions: SortedMap::new(),
            times: Vec::new(),
            covariances: Vec::new(),
        }
    }

    /// Returns the time of one command, or `None` if nothing is known about its source.
    pub(super) fn time_of(&self, source: S) -> Option<f64> {
        let shared = self.times.get(MAX_SOURCES + 1);
        let own = self.positions.get(&source).map(|&at| &self.times[at]);
        own.or(shared).map(|time| time.max(0.0))
    }

    pub(super) fn commit(&self) -> Option<f64> {
        self.times.first().map(|time| time.max(0.0))
    }

    pub(super) fn longest_command(&self) -> f64 {
        self.times.iter().skip(1).copied().fold(0.0, f64::max)
    }

    /// Adds a time with a first guess, and with the most by which that can be wrong.
    fn add_time(&mut self, guess: f64, deviation: f64) {
        self.times.push(guess);
        self.covariances.iter_mut().for_each(|row| row.push(0.0));
        let mut row = vec![0.0; self.times.len() - 1];
        row.push(deviation * deviation);
        self.covariances.push(row);
    }

    /// Corrects the times by a batch with these numbers of commands.
    pub(super) fn fit(&mut self, counts: &SortedMap<S, u32>, took: f64, has_commit: bool) {
        let commits = f64::from(u8::from(has_commit));
        let total = f64::from(counts.values().sum::<u32>());
        if self.times.is_empty() {
            self.add_time(commits * took / 2.0, commits * took);
        }
        // The position of each time in this batch, and how often the batch needs it.
        let mut terms = Vec::from_iter(has_commit.then_some((0, 1.0)));
        for (&source, &count) in counts.iter() {
            let next = self.times.len().min(MAX_SOURCES + 1);
            let at = self.positions.get(&source).copied().unwrap_or(next);
            if at == self.times.len() {
                let guess = (took - self.times[0]).max(0.0) / total;
                self.add_time(guess, took / f64::from(count));
            }
            if at <= MAX_SOURCES {
                self.positions.insert(source, at);
            }
            terms.push((at, count.into()));
        }
        let weighted = |values: &[f64]| terms.iter().map(|&(at, n)| n * values[at]).sum::<f64>();
        let error = took - weighted(&self.times);
        for &(at, _) in &terms {
            let surprise = SURPRISE * error / if at == 0 { 1.0 } else { total };
            self.covariances[at][at] += (DRIFT * self.times[at]).powi(2) + surprise.powi(2);
        }
        let gains = Vec::from_iter(self.covariances.iter().map(|row| weighted(row)));
        let variance = weighted(&gains) + (NOISE * took).max(MIN_NOISE).powi(2);
        for ((time, row), gain) in self.times.iter_mut().zip(&mut self.covariances).zip(&gains) {
            *time += gain * error / variance;
            for (covariance, other) in row.iter_mut().zip(&gains) {
                *covariance -= gain * other / variance;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Fits batches with these numbers of commands. `millis` has the commit, and then each source.
    fn fit<const N: usize>(model: &mut BatchModel<usize>, millis: &[u32], batches: &[[u32; N]]) {
        for batch in batches {
            let counts = batch.iter().copied().enumerate().filter(|it| it.1 > 0);
            let work: u32 = counts.clone().map(|(at, n)| n * millis[at + 1]).sum();
            let took = f64::from(millis[0] + work) / 1e3;
            model.fit(&counts.collect(), took, millis[0] > 0);
        }
    }

    fn assert_near(model: &BatchModel<usize>, millis: &[u32]) {
        for (source, &expected) in millis.iter().enumerate() {
            let (found, expected) = (model.time_of(source).unwrap() * 1e3, f64::from(expected));
            assert!((found - expected).abs() < 2.0 + expected / 10.0, "{found}");
        }
    }

    #[test]
    fn a_few_similar_batches_separate_the_sources() {
        let mut model = BatchModel::new();
        let batches = [[5, 2, 1], [4, 3, 1], [6, 2, 0], [5, 1, 2], [3, 2, 1]].repeat(8);
        fit(&mut model, &[5, 20, 20, 200], &batches);
        assert_near(&model, &[20, 20, 200]);
    }

    #[test]
    fn a_source_that_becomes_slow_is_found() {
        let mut model = BatchModel::new();
        let batches = [[5, 2], [4, 3], [6, 1], [2, 2]].repeat(10);
        fit(&mut model, &[50, 20, 0], &batches.repeat(20));
        fit(&mut model, &[50, 20, 100], &batches.repeat(2));
        assert_near(&model, &[20, 100]);
    }

    #[test]
    fn batches_without_any_time_keep_the_filter_stable() {
        let mut model = BatchModel::new();
        let batches = [[0, 7, 0], [3, 2, 1], [0, 1, 9], [0, 0, 1], [1, 0, 0]].repeat(2000);
        fit(&mut model, &[0, 50, 0, 0], &batches);
        assert_near(&model, &[50, 0, 0]);
    }

    #[test]
    fn many_sources_share_a_time() {
        let mut model = BatchModel::new();
        let millis = Vec::from_iter([0].into_iter().chain([10; 100]));
        fit(&mut model, &millis, &[[1; 100]; 5]);
        assert_eq!(model.times.len(), MAX_SOURCES + 2);
        assert_near(&model, &[10; 100]);
    }
}
