//! A collection that most groups never use. Until its first change, it has the size of a pointer.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Deref, DerefMut};

use super::SortedMap;

pub(crate) trait Collection: Default + 'static {
    const EMPTY: &'static Self;
    fn is_unused(&self) -> bool;
}

macro_rules! collection {
    ($name:ident<$($parameter:ident),*>) => {
        impl<$($parameter: 'static),*> Collection for $name<$($parameter),*> {
            const EMPTY: &'static Self = &Self::new();

            fn is_unused(&self) -> bool {
                self.is_empty()
            }
        }
    };
}

collection!(Vec<T>);
collection!(VecDeque<T>);
collection!(BTreeMap<K, V>);
collection!(SortedMap<K, V>);

/// Each mutable use allocates. So remove elements with [`reduce`](Self::reduce) or
/// [`take`](Self::take).
#[derive(Debug, Default)]
pub(crate) struct LazyBox<C>(Option<Box<C>>);

impl<C: Collection> LazyBox<C> {
    /// Calls `remove` unless the collection is unused. Frees it if it is empty afterwards.
    pub(crate) fn reduce(&mut self, remove: impl FnOnce(&mut C)) {
        self.0.take_if(|it| {
            remove(it);
            it.is_unused()
        });
    }

    pub(crate) fn take(&mut self) -> C {
        self.0.take().map_or_else(C::default, |it| *it)
    }

    pub(crate) fn clear(&mut self) {
        self.0 = None;
    }

    /// Returns the collection if it is allocated, even if it is empty. Unlike `deref_mut`, this
    /// never allocates.
    pub(crate) fn get_if_used(&mut self) -> Option<&mut C> {
        self.0.as_deref_mut()
    }
}

impl<C: Collection> Deref for LazyBox<C> {
    type Target = C;

    fn deref(&self) -> &C {
        self.0.as_deref().unwrap_or(C::EMPTY)
    }
}

impl<C: Collection> DerefMut for LazyBox<C> {
    fn deref_mut(&mut self) -> &mut C {
        self.0.get_or_insert_default()
    }
}
