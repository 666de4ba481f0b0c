//! The database files of the directory formats 1 and 2, which need redb 2.

use std::io;
use std::path::Path;

/// Converts a file to the format that later versions of redb need. After a crash, call this again.
/// That call reads the whole file, which can take minutes.
#[cfg(feature = "format-1")]
pub(super) fn convert_file(path: &Path) -> io::Result<()> {
    let convert = || -> Result<(), crate::Failure> {
        let mut settings = redb2::Database::builder();
        let mut database = settings.set_cache_size(super::CACHE_BYTES).open(path)?;
        database.upgrade()?;
        // The file has two headers, and each commit replaces one of them. If the last call has
        // crashed, one can still be old.
        for _ in 0..2 {
            let mut transaction = database.begin_write()?;
            transaction.set_quick_repair(true);
            transaction.commit()?;
        }
        Ok(())
    };
    convert().map_err(io::Error::other)
}

#[cfg(not(feature = "format-1"))]
pub(super) fn convert_file(path: &Path) -> io::Result<()> {
    Err(io::Error::other(format!(
        "{} has format 2; start the node once with a program that has the feature `format-1`",
        path.display()
    )))
}

#[cfg(all(test, feature = "format-1"))]
mod tests {
    use crate::kv::Kv;

    /// A crash can come when only one of the two headers has the new format.
    #[test]
    fn a_conversion_continues_after_a_crash() {
        let directory = tempfile::tempdir().unwrap();
        let [path, crashed] = ["kv", "crashed"].map(|it| directory.path().join(it));
        let database = redb2::Database::create(&path).unwrap();
        let transaction = database.begin_write().unwrap();
        let table = redb2::TableDefinition::<&[u8], &[u8]>::new("state");
        let mut table = transaction.open_table(table).unwrap();
        table.insert(&b"a"[..], &b"1"[..]).unwrap();
        drop(table);
        transaction.commit().unwrap();
        drop(database);
        let before = std::fs::read(&path).unwrap();
        let mut database = redb2::Database::open(&path).unwrap();
        database.upgrade().unwrap();
        // The file is as a killed process leaves it. The first bit after nine bytes tells which
        // header is in use.
        let mut file = std::fs::read(&path).unwrap();
        let other = if file[9] & 1 == 0 { 192..320 } else { 64..192 };
        file[other.clone()].copy_from_slice(&before[other]);
        assert_ne!(file[64], file[192], "the versions of the headers");
        std::fs::write(&crashed, file).unwrap();
        let kv = Kv::open(&crashed).unwrap();
        assert_eq!(kv.read().get(b"a").unwrap().unwrap(), b"1");
    }
}
