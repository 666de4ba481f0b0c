//! The keys of machine states. The model checker compares keys to recognize a state that it has
//! already seen.
//!
//! Owns the key that identifies a state of a machine. Must not know how machines work.
//!
//! The key is a hash of the machine's `Debug` output, without the numbers of `Ready`s. These
//! numbers have no effect on the later behavior of a node. So machines that differ only in these
//! numbers must have the same key. The derived `Hash` of a node is not suitable, because it
//! includes the numbers. The key still depends on the order of the pending writes, because the
//! `Debug` output lists the writes in this order.
//!
//! The key also omits the records with which a node detects mistakes of its run loop. The machines
//! of the model make none.

use std::fmt::{self, Debug, Write};

use crate::digest::Digest;

/// The key of a value: two different hashes of its `Debug` output. For a million machines, the
/// probability that any two of them have the same key is below 10⁻²⁶.
pub(super) type Key = (u64, u64);

/// Returns the key of a value, from its `Debug` output.
pub(super) fn key(value: &impl Debug) -> Key {
    let mut text = Text::default();
    // Writing to a `Text` cannot fail, and neither can derived implementations.
    let written = write!(text, "{value:?}");
    assert!(written.is_ok(), "a derived Debug form does not fail");
    text.key()
}

/// The `Debug` output of a value, without the numbers of `Ready`s.
#[derive(Debug, Default)]
struct Text {
    text: String,
    place: Place,
}

/// The current position in the `Debug` output. [`Text`] uses it to find the numbers of `Ready`s,
/// and leaves these numbers out. It must remember the position, because a derived `Debug` writes a
/// struct in several chunks. For example, it writes the name `Write`, then `{`, the field name
/// `number`, `:` and the value `7`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Elsewhere,
    /// Between the name of the struct `Write` and its first field. The first field is `number`,
    /// which contains the number of a `Ready`.
    InWrite,
    /// Before the number of a `Ready`.
    BeforeNumber,
    /// Within an omitted record, and this number of its brackets.
    InRecord(usize),
}

impl Write for Text {
    fn write_str(&mut self, chunk: &str) -> fmt::Result {
        if let Place::InRecord(depth) = self.place {
            let depth = depth + chunk.matches(['{', '(']).count();
            self.place = match depth.saturating_sub(chunk.matches(['}', ')']).count()) {
                0 => Place::Elsewhere,
                depth => Place::InRecord(depth),
            };
            return Ok(());
        }
        self.place = match (self.place, chunk) {
            (_, "Samples" | "Reports" | "PastMembers") => Place::InRecord(0),
            (_, "Write") => Place::InWrite,
            (_, "last_number") | (Place::InWrite, "number") => Place::BeforeNumber,
            (Place::BeforeNumber, chunk) if chunk.starts_with(|it: char| it.is_ascii_digit()) => {
                self.place = Place::Elsewhere;
                return Ok(());
            }
            (Place::InWrite, chunk) if chunk != " { " => Place::Elsewhere,
            (place, _) => place,
        };
        self.text.push_str(chunk);
        Ok(())
    }
}

impl Text {
    fn key(&self) -> Key {
        let hash = |seed| Digest::fold(seed, &self.text);
        (hash(Digest::EMPTY), hash(!Digest::EMPTY))
    }
}
