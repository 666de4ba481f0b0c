//! The random keys of a client that its groups can forget.
//!
//! A key is released only if its sole attempt was answered, because another attempt could still
//! arrive. The next call to the same group carries the release.

use std::collections::HashMap;

/// The number of groups whose releases a client keeps. A lost release only keeps its key for longer.
const MAX_GROUPS: usize = 4096;
/// The number of releases in one call. Each call adds only one, so they do not pile up.
const MAX_IN_CALL: usize = 16;

#[derive(Default)]
pub(super) struct Releases(HashMap<String, Vec<String>>);

impl Releases {
    pub(super) fn add(&mut self, group: &str, key: String) {
        if let Some(keys) = self.0.get_mut(group) {
            return keys.push(key);
        }
        if self.0.len() >= MAX_GROUPS {
            self.0.clear();
        }
        self.0.insert(group.to_owned(), vec![key]);
    }

    /// Removes the releases for one call, and returns them as the value of their header. A proxy
    /// can drop an empty header, so `-` stands for none.
    pub(super) fn take(&mut self, group: &str) -> String {
        match self.0.get_mut(group).filter(|it| !it.is_empty()) {
            Some(keys) => keys
                .split_off(keys.len().saturating_sub(MAX_IN_CALL))
                .join(" "),
            None => "-".to_owned(),
        }
    }
}
