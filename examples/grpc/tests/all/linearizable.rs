//! Checks whether one copy of a key could have given all answers in a history.
//!
//! Each write has a value of its own, so no search is needed: a write and the reads of its value
//! are neighbours in any valid order. Such an order exists unless a read comes before its write,
//! or each of two values has an operation that ends before one of the other value begins.

use std::collections::HashMap;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    /// `None` is the value before the first write.
    Read(Option<u64>),
    Write(u64),
}

#[derive(Clone, Copy, Debug)]
pub struct Event {
    pub operation: Operation,
    pub began: Duration,
    /// `None` if no answer came. Such a write may take effect at any later time, or never.
    pub ended: Option<Duration>,
}

/// The operations with one value.
struct Span {
    write_began: Duration,
    first_end: Duration,
    last_begin: Duration,
}

pub fn is_linearizable(events: &[Event]) -> bool {
    let span = |began, first_end| Span {
        write_began: began,
        first_end,
        last_begin: began,
    };
    let end = |event: &Event| event.ended.unwrap_or(Duration::MAX);
    let mut spans = HashMap::from([(None, span(Duration::ZERO, Duration::ZERO))]);
    for event in events {
        if let Operation::Write(value) = event.operation {
            let earlier = spans.insert(Some(value), span(event.began, end(event)));
            assert!(earlier.is_none(), "{value} is written twice");
        }
    }
    for event in events {
        if let Operation::Read(value) = event.operation {
            let span = spans.get_mut(&value);
            let Some(span) = span.filter(|it| it.write_began <= end(event)) else {
                return false;
            };
            span.first_end = span.first_end.min(end(event));
            span.last_begin = span.last_begin.max(event.began);
        }
    }
    let spans = Vec::from_iter(spans.values());
    let precedes = |one: &Span, other: &Span| one.first_end < other.last_begin;
    spans.iter().enumerate().all(|(at, one)| {
        let mut others = spans[..at].iter();
        !others.any(|other| precedes(one, other) && precedes(other, one))
    })
}

/// Tries each order of the events.
fn has_an_order(events: &[Event], value: Option<u64>) -> bool {
    let is_first = |event: &Event| {
        !events
            .iter()
            .any(|it| it.ended.is_some_and(|it| it < event.began))
    };
    events.iter().all(|it| it.ended.is_none())
        || events.iter().enumerate().any(|(at, event)| {
            let rest = [&events[..at], &events[at + 1..]].concat();
            is_first(event)
                && match event.operation {
                    Operation::Read(seen) => seen == value && has_an_order(&rest, value),
                    Operation::Write(new) => has_an_order(&rest, Some(new)),
                }
        })
}

#[test]
fn the_check_agrees_with_a_search_of_all_orders() {
    let mut state = 1_u64;
    let mut draw = |below: u64| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state >> 33) % below
    };
    let mut counts = [0; 2];
    for _ in 0..5000 {
        let events = Vec::from_iter((0..6).map(|number| {
            let began = Duration::from_secs(1 + draw(8));
            let operation = match number {
                0..3 => Operation::Write(number),
                _ => Operation::Read(draw(4).checked_sub(1)),
            };
            let has_answer = number > 2 || draw(4) > 0;
            Event {
                operation,
                began,
                ended: has_answer.then(|| began + Duration::from_secs(draw(6))),
            }
        }));
        let expected = has_an_order(&events, None);
        assert_eq!(is_linearizable(&events), expected, "{events:?}");
        counts[usize::from(expected)] += 1;
    }
    assert!(counts.iter().all(|&it| it > 500), "{counts:?}");
}
