//! Tells the files of the log from those of other programs.
//!
//! Invariant: a start removes or overwrites a file only if the log has written it. Most names of
//! the log are unmistakable. The others are ordinary words, so their content or the log files
//! beside them have to show where they come from.

use std::io;

use super::end::End;
use super::reserve::RESERVE;
use super::segment::MAGIC;
use super::{END_FILE, LogError, NEW, NEW_KEPT, NUMBER_BITS, io_error_of, name_of};
use crate::files::{File, Files};

/// Returns the number in the name of a log file, or of a kept file if `kind` is `KEPT`.
pub(super) fn number_in(name: &str, kind: u64) -> Option<u64> {
    let number = u64::from_str_radix(name.split_once('.')?.0, 16).ok()?;
    (number < 1 << NUMBER_BITS && name_of(kind | number) == name).then_some(number)
}

/// Returns whether a directory with these files has a log.
#[doc(hidden)]
pub fn has_log(names: &[String]) -> bool {
    names.iter().any(|it| number_in(it, 0).is_some())
}

/// Fails if the log would remove or overwrite a file of another program.
pub(super) fn check(files: &impl Files, names: &[String]) -> Result<(), LogError> {
    // A log always has the files `reserve` and `end`, and it outlasts their damage.
    let is_new = !has_log(names);
    for name in names {
        let is_own = match name.as_str() {
            NEW | NEW_KEPT => is_unfinished(files, name),
            RESERVE if is_new => is_unfinished(files, name),
            END_FILE if is_new => End::open(files).map(|it| it.durable_range.is_some()),
            _ => continue,
        };
        // A link without a target counts as not found.
        let is_no_file = [io::ErrorKind::IsADirectory, io::ErrorKind::NotFound];
        let is_own = is_own.or_else(|error| match is_no_file.contains(&error.kind()) {
            true => Ok(false),
            false => Err(error),
        });
        if !is_own.map_err(io_error_of(name))? {
            return Err(LogError::Foreign { file: name.clone() });
        }
    }
    Ok(())
}

/// Returns whether a file begins like a log file. After a crash, any of these bytes can be missing
/// or zero.
fn is_unfinished(files: &impl Files, name: &str) -> io::Result<bool> {
    let file = files.open(name)?;
    let mut first = [0; MAGIC.len()];
    let length = file.size_bytes()?.min(first.len() as u64) as usize;
    if length > 0 {
        file.read_at(&mut first[..length], 0)?;
    }
    Ok((first.iter().zip(MAGIC)).all(|(&found, own)| found == own || found == 0))
}
