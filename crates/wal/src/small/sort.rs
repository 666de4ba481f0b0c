//! A stable sort whose machine code all callers share. That of the standard library is copied for
//! each type and each comparison.

use std::cmp::Ordering;

/// Like `slice::sort_by`.
pub fn sort_by<T>(items: &mut [T], mut compare: impl FnMut(&T, &T) -> Ordering) {
    let swaps = swaps(items.len(), &mut |first, second| {
        compare(&items[first], &items[second])
    });
    for (to, from) in swaps.into_iter().enumerate() {
        items.swap(to, from);
    }
}

/// Like `slice::sort_by_key`.
pub fn sort_by_key<T, K: Ord>(items: &mut [T], mut key: impl FnMut(&T) -> K) {
    sort_by(items, |first, second| key(first).cmp(&key(second)));
}

/// Returns for each position, from the first one on, the position with which it has to be swapped.
fn swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut sources = Vec::from_iter(0..len);
    sources.sort_by(|&first, &second| compare(first, second));
    for to in 0..len {
        // Earlier swaps can have moved the element away.
        while sources[to] < to {
            sources[to] = sources[sources[to]];
        }
    }
    sources
}

#[cfg(test)]
#[test]
fn it_sorts_like_the_standard_library() {
    for len in 0..200 {
        let mut own = Vec::from_iter((0..len).map(|it| (it * it * 31 % 17, len - it)));
        let mut expected = own.clone();
        sort_by_key(&mut own, |it| it.0);
        expected.sort_by_key(|it| it.0);
        assert_eq!(own, expected);
    }
}
