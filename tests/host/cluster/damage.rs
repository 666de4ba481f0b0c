//! A running host replaces its damaged files.

use std::fs;
use std::path::PathBuf;

use almadia_host::{Placed, Policy, Served};
use pollster::block_on;
use tempfile::TempDir;

use super::placement::{Edit, Words};
use super::{Counter, MIB, TIMEOUT, alone, files, fill, wait_until};

const MARK: &[u8] = b"damaged!";

#[test]
fn a_host_starts_again_after_all_its_files_were_damaged() {
    let directory = TempDir::new().unwrap();
    let open = || {
        let builder = alone(&directory).min_free_bytes(0);
        let builder = builder.kind("words", |_| Served::new(Words::default()));
        let host = builder.scrub_bytes_per_second(512 * MIB);
        host.open(Counter::default()).unwrap().with_timeout(TIMEOUT)
    };
    let (host, long) = (open(), "z".repeat(300 << 10));
    let placement = host.placement();
    block_on(placement.enable()).unwrap();
    let words: Placed<Served<Words>> =
        block_on(placement.create("words", "words", Policy::replicas(1))).unwrap();
    block_on(words.call(Edit::Add(long.clone()))).unwrap();
    fill(&host, 2);
    let all = |kinds: &[&str]| -> Vec<PathBuf> {
        kinds.iter().flat_map(|it| files(&directory, it)).collect()
    };
    wait_until(|| host.status().log_bytes <= MIB && all(&["snapshot"]).len() >= 2);
    block_on(words.call(Edit::Add("a".to_owned()))).unwrap();

    // The host may remove a file meanwhile.
    for path in all(&["log", "snapshot"]) {
        if let Ok(file) = fs::File::options().write(true).open(path) {
            std::os::unix::fs::FileExt::write_all_at(&file, MARK, 72).unwrap();
        }
    }
    let is_damaged = |path| fs::read(path).is_ok_and(|it| it.get(72..80) == Some(MARK));
    wait_until(|| !all(&["log", "snapshot"]).into_iter().any(is_damaged));
    wait_until(|| host.status().problems.is_empty());
    block_on(host.shutdown());
    drop((words, placement, host));

    let host = open();
    let words: Placed<Served<Words>> = block_on(host.placement().group("words")).unwrap();
    let stored = [0, 1].map(|it| block_on(words.query(it)).unwrap());
    assert!(stored == ["a", &long]);
    assert_eq!(host.write_blocking("x").unwrap(), 2 * MIB + 1);
}
