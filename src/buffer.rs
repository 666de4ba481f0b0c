//! Memory management for the queues and vectors that a node fills and empties continuously.
//!
//! Owns the rules for allocating and freeing the memory of these buffers:
//!
//! * A large buffer is freed as soon as it is empty, so an idle group needs little memory after a
//!   burst.
//! * A small buffer keeps its memory until the node has been idle for a while. So a steady load
//!   allocates nothing.
//! * After a compaction, the log of a `MemStorage` keeps enough memory to grow to its previous
//!   length again, up to a limit.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::iter;

/// The maximum capacity of an empty buffer, in elements. The memory of larger buffers is freed when
/// they are empty.
pub(crate) const KEPT: usize = 64;

/// Appends the element that `make` returns. Allocates the memory before it calls `make`, so that
/// the compiler can build the element directly in the vector. With `vector.push(make())`, the
/// element exists before the allocation, which can fail. So the compiler would build the element on
/// the stack, and then copy it.
pub(crate) fn push_made<T>(vector: &mut Vec<T>, make: impl FnOnce() -> T) {
    vector.extend(iter::once_with(make));
}

/// Allocates memory for one more element, which the caller then adds with `push`. At the end,
/// asserts that the vector has room for this element. The assertion shows the compiler that `push`
/// does not allocate and cannot fail. So the compiler can build the element directly in the vector,
/// as in [`push_made`].
pub(crate) fn make_room<T>(vector: &mut Vec<T>) {
    vector.reserve(1);
    assert!(vector.len() != vector.capacity(), "reserve makes room");
}

/// Allocates memory for one more element at the end of a queue. For a vector, use [`make_room`].
#[inline(always)]
pub(crate) fn make_room_behind<T>(queue: &mut VecDeque<T>) {
    if queue.len() == queue.capacity() {
        grow(queue);
    }
    assert!(queue.len() != queue.capacity(), "grow makes room");
}

#[inline(never)]
fn grow<T>(queue: &mut VecDeque<T>) {
    if queue.capacity() == 0 {
        // Of many groups that are seldom used, most never have a second element.
        queue.reserve_exact(1);
    } else {
        queue.reserve(1);
    }
}

/// Removes and returns the first element if `goes` returns true for it.
pub(crate) fn pop_front_if<T>(queue: &mut VecDeque<T>, goes: impl FnOnce(&T) -> bool) -> Option<T> {
    if queue.front().is_some_and(goes) {
        queue.pop_front()
    } else {
        None
    }
}

/// Frees the memory of a queue if the queue is empty and its capacity is above [`KEPT`].
pub(crate) fn give_back<T>(queue: &mut VecDeque<T>) {
    if queue.is_empty() && queue.capacity() > KEPT {
        *queue = VecDeque::new();
    }
}

/// The maximum capacity to which [`give_back_unused`] shrinks a queue, in elements. A queue that
/// contains more elements keeps enough memory for all of them.
const KEPT_WHEN_CUT: usize = 4096;

/// Frees unused memory of a queue after elements were removed. `in_use` must be the length of the
/// queue before the removal, because the queue will probably grow to this length again.
///
/// The target capacity is `in_use`, but at least [`KEPT`] and at most [`KEPT_WHEN_CUT`]. The queue
/// shrinks to the target only if its capacity is more than about four times the target.
pub(crate) fn give_back_unused<T>(queue: &mut VecDeque<T>, in_use: usize) {
    let kept = in_use.clamp(KEPT, KEPT_WHEN_CUT);
    if queue.capacity() / 4 > kept {
        queue.shrink_to(kept);
    }
}

/// Frees all memory of a queue if the queue is empty.
pub(crate) fn give_back_all<T>(queue: &mut VecDeque<T>) {
    if queue.is_empty() {
        *queue = VecDeque::new();
    }
}

/// Empties a vector, and keeps memory for at most [`KEPT`] elements.
pub(crate) fn empty<T>(vector: &mut Vec<T>) {
    vector.clear();
    if vector.capacity() > KEPT {
        vector.shrink_to(KEPT);
    }
}

/// Empties a vector that serves many groups, and keeps its memory unless a burst has made it large.
pub(crate) fn give_back_large<T>(vector: &mut Vec<T>) {
    vector.clear();
    vector.shrink_to(KEPT * KEPT);
}
