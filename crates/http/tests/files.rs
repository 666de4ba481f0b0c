//! The files that an operator names, for this crate and for its host: no error shows a key, and no
//! backup replaces a link or a device.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use almadia_host::{BackupFile, Host};
use almadia_http::{Client, ServerConfig, Settings};
use base64::prelude::{BASE64_STANDARD, Engine};
use tempfile::TempDir;

use crate::single::{Single, at_home, free_address};

/// Returns a key as shells, templates and stores of secrets can leave it.
fn damaged(key: &str) -> [String; 7] {
    [
        key.replace('\n', " "),
        key.replace('\n', ""),
        key.replace('\n', "\\n"),
        key.replacen('\n', " ", 1),
        key.replace('\n', " ")[..150].to_owned(),
        key.lines().filter(|it| !it.starts_with('-')).collect(),
        BASE64_STANDARD.encode(key),
    ]
}

fn assert_hidden(key: &str, error: &dyn std::error::Error) {
    let (text, part) = (format!("{error} {error:?}"), &key[40..56]);
    let numbers = format!("{:?}", part.as_bytes());
    assert!(
        !text.contains(part) && !text.contains(numbers.trim_matches(['[', ']'])),
        "{text}"
    );
}

#[tokio::test]
async fn no_error_shows_a_private_key() {
    let single = Single::open().await;
    let own = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let [certificate, key, wrong, directory] =
        ["certificate", "key", "wrong", "other"].map(|it| single.folder.path().join(it));
    fs::write(&certificate, own.cert.pem()).unwrap();
    fs::write(&key, own.signing_key.serialize_pem()).unwrap();
    for text in damaged(&own.signing_key.serialize_pem()) {
        fs::write(&wrong, &text).unwrap();
        for given in [&wrong, &PathBuf::from(&text)] {
            for [certificate, key, authority] in [
                [given, &key, &certificate],
                [&certificate, given, &certificate],
                [&certificate, &key, given],
            ] {
                let host = Host::builder(&directory).listen(free_address());
                let opened = host.tls(certificate, key, authority).open(());
                assert_hidden(&text, &opened.err().unwrap());
                let error = if authority == given {
                    let client = Client::builder([format!("https://{}", single.address)]);
                    client.authority(given).build().err().unwrap()
                } else {
                    let mut config = ServerConfig::new(&single.address);
                    (config.tls_certificate, config.tls_key) =
                        (Some(certificate.into()), Some(key.into()));
                    single.api().serve(config).await.unwrap_err()
                };
                assert_hidden(&text, &error);
            }
        }
        for settings in [
            "KEY",
            "[http]\ntls_key = KEY",
            "[http]\nkey = 'KEY'",
            "host = 'KEY'",
        ] {
            fs::write(&wrong, settings.replace("KEY", &text)).unwrap();
            assert_hidden(&text, &Settings::read(&wrong).unwrap_err());
        }
    }
}

/// `save` writes a backup, and returns whether it has succeeded.
fn check_targets(refused_pipes: &[&'static str], save: impl Fn(&Path) -> bool) {
    let folder = TempDir::new().unwrap();
    let path = |name: &str| folder.path().join(name);
    let kind = |name| path(name).symlink_metadata().unwrap().file_type();
    fs::create_dir(path("disk")).unwrap();
    symlink("disk/second", path("first")).unwrap();
    symlink("saved", path("disk/second")).unwrap();
    // The target exists only in the second round.
    for _ in 0..2 {
        assert!(save(&path("first")));
        assert!(kind("first").is_symlink() && kind("disk/second").is_symlink());
        assert_ne!(path("disk/saved").metadata().unwrap().len(), 0);
        fs::write(path("disk/saved"), "").unwrap();
    }

    assert!(
        Command::new("mkfifo")
            .arg(path("pipe"))
            .status()
            .unwrap()
            .success()
    );
    let _socket = UnixListener::bind(path("socket")).unwrap();
    let open = File::create(path("open")).unwrap();
    let descriptor = format!("/proc/{}/fd/{}", std::process::id(), open.as_raw_fd());
    for (link, target) in [
        ("to-pipe", "pipe"),
        ("loop", "loop"),
        ("unmounted", "missing/saved"),
        ("output", &descriptor),
    ] {
        symlink(target, path(link)).unwrap();
    }
    let count = || folder.path().read_dir().unwrap().count();
    for name in ["socket", "disk", "loop", "unmounted", "output"]
        .iter()
        .chain(refused_pipes)
    {
        let before = (kind(name), count());
        assert!(!save(&path(name)), "{name}");
        assert_eq!((kind(name), count()), before, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_replaces_only_a_regular_file() {
    let single = Single::start(|_, _| {}).await;
    let pipes = &["pipe", "to-pipe"];
    check_targets(&[], |path| {
        let mut command = at_home(env!("CARGO_BIN_EXE_almadiactl"));
        command.args(["--url", &format!("http://{}", single.address), "backup"]);
        command.arg(path).output().unwrap().status.success()
    });
    check_targets(pipes, |path| {
        single.host.backup_only_this_group(path).is_ok()
    });
    check_targets(pipes, |path| {
        single.host.cluster_backup().save(path).is_ok()
    });
    let whole = single.folder.path().join("whole");
    let summary = single.host.cluster_backup().save(&whole).unwrap();
    let whole = BackupFile::open(whole).unwrap();
    check_targets(pipes, |path| {
        whole.extract(summary.groups[0].id, path).is_ok()
    });
}
