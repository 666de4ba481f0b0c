//! Tests of the map: its layers, its checkpoints, and the disk space that they need.

use std::collections::BTreeMap;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::{
    CACHE_BYTES, CheckedFile, END, Filling, Health, Kv, Layers, Records, SPARE_BYTES, stored_bytes,
};

fn all(layers: &Layers, from: &str, to: &str) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let show = |key: &[u8], value: &[u8]| {
        // Each key appears once, and in order.
        assert!(found.keys().all(|before: &String| **before < *text(key)));
        found.insert(text(key), text(value));
        Ok(true)
    };
    layers.scan(from.as_bytes(), to.as_bytes(), show).unwrap();
    found
}

/// Checks that the map always has the same content as a `BTreeMap`, even after changes have moved
/// to another layer or into the database.
#[test]
fn layers_are_one_map() {
    let directory = tempfile::tempdir().unwrap();
    let kv = Kv::open(&directory.path().join("kv")).unwrap();
    let mut dice = SmallRng::seed_from_u64(1);
    let mut model = BTreeMap::new();
    for step in 0..2000 {
        let key = format!("{:02}", dice.random_range(0..40));
        let value = (dice.random_range(0..3) > 0).then(|| step.to_string());
        let mut layers = kv.write();
        layers.set(key.as_bytes(), Some(b"another value".to_vec()));
        if dice.random_range(0..4) == 0 {
            layers.roll_back(0);
        } else {
            layers.set(key.as_bytes(), value.clone().map(Into::into));
            match value {
                Some(value) => model.insert(key, value),
                None => model.remove(&key),
            };
            layers.commit();
        }
        drop(layers);
        match dice.random_range(0..60) {
            0 => kv.checkpoint().unwrap(),
            1..5 => drop(kv.view()),
            _ => {}
        }
        let layers = kv.read();
        assert_eq!(all(&layers, "", "9"), model, "step {step}");
        let part = model.range("10".to_owned().."30".to_owned());
        let part = part.map(|(key, value)| (key.clone(), value.clone()));
        assert_eq!(all(&layers, "10", "30"), part.collect(), "step {step}");
        for number in 0..40 {
            let key = format!("{number:02}");
            let value = layers.get(key.as_bytes()).unwrap();
            assert_eq!(value, model.get(&key).map(|it| it.clone().into_bytes()));
        }
    }
}

/// Checks that several changes of one key count only once in the number of unwritten bytes.
///
/// This matters while the disk is full. No checkpoint succeeds then, so all changes stay in memory.
/// If each change counted, the calculated space for the next checkpoint would soon exceed the size
/// of the disk. The map could then never write a checkpoint again, and would refuse all changes.
#[test]
fn a_key_that_changes_often_counts_once() {
    let directory = tempfile::tempdir().unwrap();
    let kv = Kv::open(&directory.path().join("kv")).unwrap();
    for _ in 0..5 {
        for _ in 0..100 {
            let mut layers = kv.write();
            layers.set(b"key".to_vec(), Some(vec![1; 1000]));
            layers.commit();
        }
        // As a checkpoint that fails.
        kv.write().freeze();
    }
    assert_eq!(kv.unwritten_bytes(), 1003);
}

#[test]
fn a_closed_database_is_opened_again() {
    let directory = tempfile::tempdir().unwrap();
    let kv = Kv::open(&directory.path().join("kv")).unwrap();
    assert_eq!(kv.unwritten_bytes(), 0);
    // This is the state after an error of the disk.
    *kv.database.lock() = None;
    kv.write().base = None;
    let error = kv.read().get(b"a").unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ResourceBusy);
    assert_eq!(kv.unwritten_bytes(), usize::MAX);
    kv.checkpoint().unwrap();
    assert_eq!(kv.read().get(b"a").unwrap(), None);
    assert_eq!(kv.unwritten_bytes(), 0);
}

/// After a failed read, the database possibly refuses all reads until it is opened again. Only a
/// checkpoint does that.
#[test]
fn a_failed_read_causes_a_checkpoint() {
    let directory = tempfile::tempdir().unwrap();
    let kv = Kv::open(&directory.path().join("kv")).unwrap();
    drop(kv.read().fail(redb::StorageError::PreviousIo));
    assert_eq!(kv.unwritten_bytes(), usize::MAX);
    kv.checkpoint().unwrap();
    assert_eq!(kv.unwritten_bytes(), 0);
}

/// Checks that a checkpoint takes no more disk space than `space_needed` has returned. The test
/// changes small records in all parts of a large database, so that the database copies most of its
/// pages.
#[test]
fn a_checkpoint_needs_no_more_space_than_expected() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    let kv = Kv::open(&path).unwrap();
    let put_each = |step: usize, value: u8| {
        let mut layers = kv.write();
        for key in (0..60_000_u32).step_by(step) {
            layers.set(key.to_be_bytes().to_vec(), Some(vec![value; 100]));
        }
        layers.commit();
    };
    put_each(1, 1);
    kv.checkpoint().unwrap();
    assert_eq!(kv.space_needed(), 0);
    let before = stored_bytes(&path).unwrap();
    put_each(50, 2);
    let (changed, needed) = (kv.unwritten_bytes() as u64, kv.space_needed());
    kv.checkpoint().unwrap();
    let grown = stored_bytes(&path).unwrap() - before;
    assert!(grown > 10 * changed, "{grown} {changed}");
    assert!(grown < needed, "{grown} {needed}");
}

/// Checks that the last part of a large change takes no more disk space than `Filling` has left
/// free.
#[test]
fn most_of_a_large_change_is_written_before_its_end() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    let kv = Kv::open(&path).unwrap();
    let mut written = 0;
    let fill = |records: &mut Records<'_>| {
        let mut records = Filling::new(&kv, records);
        for key in 0..1800_u32 {
            records.insert(&key.to_be_bytes(), &[1; 100_000])?;
        }
        assert!(records.cached > CACHE_BYTES as u64 / 2);
        written = stored_bytes(&path)?;
        Ok(())
    };
    kv.change_database(fill).unwrap();
    let rest = stored_bytes(&path).unwrap() - written;
    assert!(rest < SPARE_BYTES + CACHE_BYTES as u64 / 2, "{rest}");
}

/// Checks that after a crash, the map is in the state of the last checkpoint. Also checks that
/// later changes of the map do not affect a view.
#[test]
fn only_a_checkpoint_is_durable() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    let put = |kv: &Kv, key: &str, value: &str| {
        let mut layers = kv.write();
        layers.set(key.as_bytes(), Some(value.into()));
        layers.commit();
    };
    let first = BTreeMap::from([("a".to_owned(), "1".to_owned())]);
    let kv = Kv::open(&path).unwrap();
    put(&kv, "a", "1");
    let view = kv.view();
    kv.checkpoint().unwrap();
    put(&kv, "a", "2");
    put(&kv, "b", "2");
    assert_eq!(kv.read().unwritten_bytes(), 4);
    assert_eq!(all(&view, "", "z"), first);
    drop((kv, view));
    let kv = Kv::open(&path).unwrap();
    assert_eq!(all(&kv.read(), "", "z"), first);
}

/// Fills a map with records in several levels of pages, and returns them.
fn filled(path: &std::path::Path) -> BTreeMap<String, String> {
    let kv = Kv::open(path).unwrap();
    for round in 0..3 {
        let mut layers = kv.write();
        (round..300).step_by(round + 1).for_each(|key| {
            layers.set(
                format!("{key:03}").as_bytes(),
                Some(vec![b'a' + round as u8; 100]),
            )
        });
        layers.commit();
        drop(layers);
        kv.checkpoint().unwrap();
    }
    all(&kv.read(), "", "9")
}

/// Changes one byte in each used page in turn. Without the checksums, the file is like one of an
/// earlier release.
#[test]
fn damage_is_never_returned() {
    let directory = tempfile::tempdir().unwrap();
    let [path, sums] = ["kv", "kv.sums"].map(|it| directory.path().join(it));
    let content = filled(&path);
    let [data, checksums] = [&path, &sums].map(|it| std::fs::read(it).unwrap());
    let used = data
        .chunks(4096)
        .enumerate()
        .filter(|it| it.1.iter().any(|&byte| byte != 0));
    let mut found = [0, 0];
    for (at, has_sums) in used.flat_map(|(page, _)| {
        [
            (page * 4096 + page * 37 % 300, false),
            (page * 4096 + page * 37 % 300, true),
        ]
    }) {
        let mut damaged = data.clone();
        damaged[at] ^= 4;
        std::fs::write(&path, damaged).unwrap();
        std::fs::write(&sums, if has_sums { &checksums[..] } else { &[] }).unwrap();
        let read = Kv::open(&path).and_then(|kv| {
            for (key, value) in &content {
                assert_eq!(
                    kv.read().get(key.as_bytes())?,
                    Some(value.clone().into_bytes()),
                    "byte {at}"
                );
            }
            Ok(())
        });
        if let Err(error) = read {
            assert!(
                error.to_string().contains("kv is damaged"),
                "byte {at}: {error}"
            );
            found[usize::from(has_sums)] += 1;
        }
    }
    assert!(found.iter().all(|&count| count > 8), "{found:?}");
}

/// Another program, such as an earlier release, changes the database but not the checksums.
#[test]
fn outdated_checksums_are_replaced() {
    let directory = tempfile::tempdir().unwrap();
    let [path, sums] = ["kv", "kv.sums"].map(|it| directory.path().join(it));
    drop(Kv::open(&path).unwrap());
    let old = std::fs::read(&sums).unwrap();
    let content = filled(&path);
    std::fs::write(&sums, old).unwrap();
    let needs_check = || {
        CheckedFile::open(&Health::new(&path))
            .unwrap()
            .needs_check()
    };
    assert!(needs_check());
    let kv = Kv::open(&path).unwrap();
    assert_eq!(all(&kv.read(), "", "9"), content);
    // This is what a crash leaves.
    assert!(!needs_check());
    kv.checkpoint().unwrap();
    assert!(!needs_check());
    drop(kv);
    assert!(!needs_check());
    // The check has also computed the checksums of the pages that were not written since.
    let mut data = std::fs::read(&path).unwrap();
    data.iter_mut()
        .skip(4096)
        .filter(|it| **it == b'c')
        .for_each(|it| *it = b'd');
    std::fs::write(&path, data).unwrap();
    assert!(
        Kv::open(&path)
            .and_then(|it| it.read().get(b"299"))
            .is_err()
    );
}

#[test]
fn damaged_checksums_hide_no_damage_and_cause_none() {
    let directory = tempfile::tempdir().unwrap();
    let [path, sums] = ["kv", "kv.sums"].map(|it| directory.path().join(it));
    let content = filled(&path);
    let [data, checksums] = [&path, &sums].map(|it| std::fs::read(it).unwrap());
    let read = |data: &[u8], checksums: &[u8]| {
        std::fs::write(&path, data).unwrap();
        std::fs::write(&sums, checksums).unwrap();
        Kv::open(&path).map(|kv| all(&kv.read(), "", "9"))
    };
    let changed: Vec<u8> = checksums
        .iter()
        .enumerate()
        .map(|(at, it)| it ^ u8::from(at >= 4096))
        .collect();
    assert_eq!(read(&data, &changed).unwrap(), content);
    let damaged: Vec<u8> = data
        .iter()
        .enumerate()
        .map(|(at, &it)| it + u8::from(at >= 4096 && it == b'c'))
        .collect();
    assert!(read(&damaged, &checksums[..4096]).is_err());
    assert!(read(&[], &checksums).is_err());
    for at in [9, 64, 192] {
        let mut header = data.clone();
        header[at] ^= 1;
        // redb can return to its previous transaction. The log of the host then repeats the later
        // changes, or reports the gap.
        let result = read(&header, &checksums).map_err(|it| it.to_string());
        assert!(
            result.as_ref().map_or_else(
                |it| it.contains("is damaged"),
                |it| it.len() == content.len()
            ),
            "{at}: {result:?}"
        );
    }
}

#[test]
fn a_failed_creation_leaves_no_damaged_file() {
    let directory = tempfile::tempdir().unwrap();
    let (path, new) = (
        directory.path().join("kv.redb"),
        directory.path().join("kv.new.part"),
    );
    std::fs::create_dir(&new).unwrap();
    assert!(Kv::open(&path).is_err() && !path.exists());
    std::fs::remove_dir(&new).unwrap();
    // On a full disk, redb can set the size of its file, but cannot write the header.
    std::fs::write(&new, vec![0; 1 << 20]).unwrap();
    assert!(Kv::open(&path).unwrap().damage().is_none());
    assert_eq!(directory.path().read_dir().unwrap().count(), 2);
}

fn flip(path: &std::path::Path, at: u64) {
    use std::os::unix::fs::FileExt as _;
    let (file, mut byte) = (
        std::fs::File::options()
            .read(true)
            .write(true)
            .open(path)
            .unwrap(),
        [0],
    );
    file.read_exact_at(&mut byte, at).unwrap();
    file.write_all_at(&[byte[0] ^ 4], at).unwrap();
}

/// Changes one byte in each written page in turn, while the map has all its pages in its cache.
#[test]
fn a_check_finds_all_damage_that_a_restart_would_find() {
    let directory = tempfile::tempdir().unwrap();
    let [path, copy] = ["kv", "copy"].map(|it| directory.path().join(it));
    let content = filled(&path);
    let files =
        [path.clone(), path.with_extension("sums")].map(|it| (std::fs::read(&it).unwrap(), it));
    let pages = files[0]
        .0
        .chunks(4096)
        .enumerate()
        .filter(|it| it.1.iter().any(|&it| it != 0));
    let mut outcomes = [0, 0];
    for (page, _) in pages {
        files
            .iter()
            .for_each(|(bytes, path)| std::fs::write(path, bytes).unwrap());
        let kv = Kv::open(&path).unwrap();
        assert_eq!(all(&kv.read(), "", "9"), content);
        flip(&path, page as u64 * 4096 + 70);
        let is_found = kv.check(&[], END).is_err();
        assert_eq!(kv.damage().is_some(), is_found, "page {page}");
        for extension in ["", "sums"] {
            std::fs::copy(
                path.with_extension(extension),
                copy.with_extension(extension),
            )
            .unwrap();
        }
        let restart = Kv::open(&copy).and_then(|kv| {
            kv.read().scan(&[], END, |_, _| Ok(true))?;
            kv.checkpoint()
        });
        assert!(is_found || restart.is_ok(), "page {page}: {restart:?}");
        outcomes[usize::from(is_found)] += 1;
    }
    // Damage in an unused page does not count.
    assert!(outcomes.iter().all(|&count| count > 2), "{outcomes:?}");
}

#[test]
fn a_removed_file_is_written_again_and_a_foreign_one_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("kv");
    let content = filled(&path);
    let kv = Kv::open(&path).unwrap();
    std::fs::remove_file(&path).unwrap();
    kv.keep_file().unwrap();
    drop(kv);
    let kv = Kv::open(&path).unwrap();
    assert_eq!(all(&kv.read(), "", "9"), content);
    std::fs::remove_file(&path).unwrap();
    std::fs::write(&path, "foreign").unwrap();
    assert!(kv.keep_file().is_err() && kv.damage().is_some());
    assert_eq!(std::fs::read(&path).unwrap(), b"foreign");
}

/// Returns a map from which 99 of 100 records were removed, with its earlier size.
fn mostly_removed(path: &std::path::Path) -> (Kv, u64) {
    let kv = Kv::open(path).unwrap();
    let set_all = |value: &dyn Fn(u32) -> Option<Vec<u8>>| {
        let mut layers = kv.write();
        (0..1000).for_each(|key| layers.set(format!("{key:03}").as_bytes(), value(key)));
        layers.commit();
        drop(layers);
        kv.checkpoint().unwrap();
    };
    set_all(&|_| Some(vec![b'a'; 3000]));
    let before = stored_bytes(path).unwrap();
    kv.compact(false).unwrap();
    assert_eq!(stored_bytes(path).unwrap(), before);
    set_all(&|key| (key % 100 == 99).then(|| vec![b'a'; 3000]));
    (kv, before)
}

#[test]
fn removed_records_free_their_space() {
    let ways: [fn(Kv) -> Kv; 3] = [
        |kv| {
            let view = kv.view();
            kv.compact(false).unwrap();
            assert_eq!(all(&view, "", "a").len(), 10);
            kv
        },
        |kv| {
            let view = kv.view();
            assert!(kv.compact_in_place().is_err());
            assert_eq!(all(&kv.read(), "", "a"), all(&view, "", "a"));
            drop(view);
            kv.compact_in_place().unwrap();
            kv
        },
        |kv| {
            // This is what a restart does.
            kv.waste.clear();
            kv.note_content(30_000);
            kv.compact(false).unwrap();
            kv
        },
    ];
    for (at, way) in ways.into_iter().enumerate() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("kv");
        let (kv, before) = mostly_removed(&path);
        let kv = way(kv);
        let after = stored_bytes(&path).unwrap();
        assert!(after < before / 10, "{at}: {after} of {before}");
        assert!(
            kv.check_part(&[], END).unwrap().next.is_some(),
            "{at}: it needs a repair"
        );
        kv.check(&[], END).unwrap();
        drop(kv);
        assert_eq!(all(&Kv::open(&path).unwrap().read(), "", "a").len(), 10);
    }
}

#[test]
fn a_check_finds_no_damage_while_the_map_changes() {
    let directory = tempfile::tempdir().unwrap();
    let kv = Kv::open(&directory.path().join("kv")).unwrap();
    let mut dice = SmallRng::seed_from_u64(1);
    for step in 0..30 {
        let mut layers = kv.write();
        for _ in 0..30 {
            let value = dice
                .random_bool(0.5)
                .then(|| vec![1; dice.random_range(0..20_000)]);
            layers.set(vec![dice.random_range(0..40)], value);
        }
        layers.commit();
        drop(layers);
        match step % 6 {
            0 => kv.copy_to_new_file().unwrap(),
            1 => kv.compact_in_place().unwrap(),
            2 => assert!(
                kv.change_database(|_| Err(std::io::Error::other("no")))
                    .is_err()
            ),
            _ => kv.checkpoint().unwrap(),
        }
        kv.check(&[], END).unwrap();
    }
}
