use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{sleep, yield_now};
use std::time::Duration;

use super::ThreadPool;
use crate::small::sort_by_key;

type Job = Box<dyn FnOnce() + Send>;

fn pool(sizes: (usize, usize)) -> ThreadPool<Job> {
    ThreadPool::start("test", sizes, |job: Job| job()).unwrap()
}

fn report<T: Send + 'static>(done: &Sender<T>, value: T) -> Job {
    let done = done.clone();
    Box::new(move || done.send(value).unwrap())
}

/// The job ends when the result is dropped.
fn hang(pool: &ThreadPool<Job>, queue: u64) -> Sender<()> {
    let (end, ended) = channel();
    pool.send(queue, Box::new(move || assert!(ended.recv().is_err())));
    end
}

/// Lets the pool replace its busy threads for this number of milliseconds, or until a job reports.
fn next(pool: &ThreadPool<Job>, results: &Receiver<u64>, limit: usize) -> Option<u64> {
    (0..limit).find_map(|_| {
        pool.replace_busy_threads();
        sleep(Duration::from_millis(1));
        results.try_recv().ok()
    })
}

impl<T: Send + 'static> ThreadPool<T> {
    fn send(&self, queue: u64, job: T) {
        self.add(queue, job);
        self.wake();
    }
}

#[test]
fn the_jobs_of_each_queue_run_in_order() {
    let (pool, (done, results)) = (pool((3, 8)), channel());
    for number in 0..20_000 {
        let (queue, job) = (number / 2 % 4, report(&done, number));
        match number % 3 {
            0 => match pool.claim(queue, job) {
                Ok(run) => run(),
                Err(job) => pool.send(queue, job),
            },
            1 => pool.send(queue, job),
            _ => {
                pool.send(queue, job);
                pool.replace_busy_threads();
                yield_now();
            }
        }
    }
    drop((pool, done));
    let mut all = Vec::from_iter(results);
    sort_by_key(&mut all, |it| it / 2 % 4);
    assert_eq!(all.len(), 20_000);
    assert!(all.is_sorted_by_key(|&it| (it / 2 % 4, it)));
}

#[test]
fn later_jobs_wait_for_a_claimed_one() {
    let (pool, (done, results)) = (pool((1, 8)), channel());
    let run = pool.claim(7, report(&done, 1)).ok().unwrap();
    pool.send(7, report(&done, 2));
    assert_eq!(next(&pool, &results, 20), None);
    run();
    assert!(results.iter().take(2).eq([1, 2]));
}

#[test]
fn jobs_that_hang_stop_only_their_own_queues() {
    let (pool, (done, results)) = (pool((2, 22)), channel());
    let hanging = Vec::from_iter((0..20).map(|queue| hang(&pool, queue)));
    pool.send(0, report(&done, 0));
    pool.send(20, report(&done, 20));
    assert_eq!(next(&pool, &results, 60_000), Some(20));
    drop(hanging);
    assert_eq!(results.recv(), Ok(0));
    while pool.0.state.lock().threads > 2 {
        yield_now();
    }
}

#[test]
fn the_number_of_threads_is_limited() {
    let (pool, (done, results)) = (pool((1, 3)), channel());
    let mut hanging = Vec::from_iter((0..3).map(|queue| hang(&pool, queue)));
    pool.send(3, report(&done, 3));
    assert_eq!(next(&pool, &results, 100), None);
    hanging.pop();
    assert_eq!(next(&pool, &results, 60_000), Some(3));
}

#[test]
fn no_job_of_a_queue_runs_after_a_panic() {
    let (pool, (done, results)) = (pool((1, 1)), channel());
    let run = pool.claim(1, Box::new(|| panic!("the job fails"))).ok();
    assert!(catch_unwind(AssertUnwindSafe(run.unwrap())).is_err());
    pool.send(2, Box::new(|| panic!("the job fails")));
    (1..=3).for_each(|queue| pool.send(queue, report(&done, queue)));
    drop((pool, done));
    assert!(results.iter().eq([3]));
}

#[test]
fn short_jobs_keep_the_order_of_their_queues() {
    let (pool, (done, results)) = (pool((1, 8)), channel());
    let hanging = hang(&pool, 1);
    for (queue, number) in [(1, 10), (2, 20), (3, 30), (2, 21)] {
        pool.add_short(queue, report(&done, number));
    }
    pool.run_short_jobs(|| true);
    assert!(results.try_iter().eq([20, 30]));
    drop((hanging, pool, done));
    assert!(results.iter().eq([21, 10]));
}

#[test]
fn the_pool_takes_the_short_jobs_for_which_the_caller_has_no_time() {
    let (pool, (done, results)) = (pool((1, 1)), channel());
    for queue in 0..3 {
        let done = done.clone();
        let job = move || done.send(std::thread::current().id()).unwrap();
        pool.add_short(queue, Box::new(job));
    }
    pool.run_short_jobs(|| false);
    let is_own = |id| id == std::thread::current().id();
    assert!(results.iter().take(3).map(is_own).eq([true, false, false]));
}

#[test]
fn a_short_job_that_hangs_stops_only_its_own_queue() {
    let (pool, (done, results)) = (pool((1, 1)), channel());
    let (end, ended) = channel::<()>();
    let begin = report(&done, 1);
    let hangs = move || {
        begin();
        assert!(ended.recv().is_err());
    };
    pool.add_short(1, Box::new(hangs));
    pool.add_short(1, report(&done, 11));
    pool.add_short(2, report(&done, 2));
    std::thread::scope(|threads| {
        threads.spawn(|| pool.run_short_jobs(|| true));
        assert_eq!(results.recv(), Ok(1));
        // The thread that takes over the engine does this after its first round.
        pool.wake();
        assert_eq!(results.recv(), Ok(2));
        assert!(results.try_recv().is_err());
        drop(end);
        assert_eq!(results.recv(), Ok(11));
    });
}

#[test]
fn a_short_job_that_panics_stops_only_its_own_queue() {
    let (pool, (done, results)) = (pool((1, 1)), channel());
    pool.add_short(1, Box::new(|| panic!("the job fails")));
    (1..=3).for_each(|queue| pool.add_short(queue, report(&done, queue)));
    assert!(catch_unwind(AssertUnwindSafe(|| pool.run_short_jobs(|| true))).is_err());
    drop((pool, done));
    assert!(results.iter().eq([2, 3]));
}
