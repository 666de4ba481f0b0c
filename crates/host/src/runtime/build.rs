//! The identity of the running program: a checksum of its file. Reproducible images give all builds
//! the same time, and often the same size.

use std::fs::File;
use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::sync::LazyLock;

/// On Linux, this leads to the running program even after its file was replaced.
const RUNNING: &str = "/proc/self/exe";

static IDENTITY: LazyLock<u64> = LazyLock::new(|| {
    let file = File::open(RUNNING).or_else(|_| File::open(std::env::current_exe()?));
    file.and_then(checksum).unwrap_or_else(|_| rand::random())
});

/// Returns the size of a file in the upper 32 bits, and its CRC-32 in the lower ones.
fn checksum(file: impl io::Read) -> io::Result<u64> {
    let mut file = BufReader::with_capacity(64 << 10, file);
    let (mut hasher, mut size) = (crc32fast::Hasher::new(), 0_u64);
    while !file.fill_buf()?.is_empty() {
        let length = file.buffer().len();
        hasher.update(file.buffer());
        size += length as u64;
        file.consume(length);
    }
    Ok(size << 32 | u64::from(hasher.finalize()))
}

/// Returns a function that identifies the build of the running program, by the size and the CRC-32
/// of its executable. The identity is random if that file cannot be read. Only upgrades need it, so
/// the function reads the file at its first call. Without `/proc/self/exe`, the file is read at
/// once, because it could be replaced later.
pub(crate) fn identity() -> fn() -> u64 {
    if !Path::new(RUNNING).exists() {
        LazyLock::force(&IDENTITY);
    }
    || *IDENTITY
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_content_identifies_a_build() {
        let mut program = std::fs::read(std::env::current_exe().unwrap()).unwrap();
        assert_eq!(checksum(&program[..]).unwrap(), identity()());
        *program.last_mut().unwrap() ^= 1;
        assert_ne!(checksum(&program[..]).unwrap(), identity()());
    }
}
