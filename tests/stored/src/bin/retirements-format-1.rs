//! Two clusters of three hosts in one process. One has a reused name, a hot key, and the unfinished
//! retirement of a deleted group. The other has never finalized its upgrade.
//!
//! Usage: PROGRAM write DIRECTORY, or PROGRAM check DIRECTORY. The hosts listen on the ports 22900
//! to 22912. Commit 09dc7a3e has written the archive.

#[path = "../range.rs"]
mod range;

use std::io::{self};
use std::path::Path;
use std::time::Duration;

use almadia_host::{
    BackupFile, Bytes, Context, Host, HostBuilder, Keys, OnDisk, Placeable, Placed, Policy,
};
use almadia_host::{Service, ServiceHandle, Transactional};
use serde::{Deserialize, Serialize};

use self::range::Range;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
type Handle = Placed<OnDisk<Range>>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Counter(u64);

impl Service for Counter {
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, amount: u64, _: &Context) -> u64 {
        self.0 += amount;
        self.0
    }
}

impl Placeable for Range {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.values.values().sum()
    }
}

/// A request adds 1 to the value of its key, and responds with the new value. The key 0 is slow.
impl Transactional for Range {
    type Request = u64;
    type Response = u64;

    fn keys(key: &u64) -> Keys {
        Keys::of([key.to_be_bytes()])
    }

    fn evaluate(&self, key: u64) -> io::Result<(Option<Bytes>, u64)> {
        std::thread::sleep(Duration::from_millis(if key == 0 { 20 } else { 0 }));
        let value = self.values.get(&key).unwrap_or(&0) + 1;
        Ok((Some(format!(r#"["put", {key}, {value}]"#).into()), value))
    }
}

fn start(
    folder: &Path,
    port: u16,
    adjust: fn(HostBuilder) -> HostBuilder,
) -> Result<Vec<ServiceHandle<Counter>>> {
    let address = |it| format!("127.0.0.1:{}", port + it);
    let host = |number: u16| {
        let directory = folder.join(number.to_string());
        let builder = Host::builder(&directory)
            .name(number.to_string())
            .listen(address(number))
            .cluster((0..3).map(address));
        let file = move |id| directory.join(format!("range-{id}.json"));
        let same = file.clone();
        let open = move |id| Range::open(file(id)).map(OnDisk);
        let remove = move |id| {
            if same(id).exists() {
                std::fs::remove_file(same(id))
            } else {
                Ok(())
            }
        };
        let builder = adjust(builder)
            .max_log_bytes(1 << 20)
            .keep_keys(Duration::from_secs(100_000_000));
        Ok(builder
            .transactional_kind("range", move |it| open(it.id), move |it| remove(it.id))
            .serve(Counter::default())?)
    };
    (0..3).map(host).collect()
}

async fn write(folder: &Path) -> Result {
    let current = start(&folder.join("current"), 22900, |it| it)?;
    let waiting = start(&folder.join("waiting"), 22910, |it| {
        it.compatible_with("0.1.2")
    })?;
    for hosts in [&current, &waiting] {
        let placement = hosts[0].placement();
        placement.enable().await?;
        for value in [1000, 7] {
            let range: Handle = placement
                .create("range", "reused", Policy::replicas(3))
                .await?;
            range.write(format!(r#"["put", {value}, {value}]"#)).await?;
            if value == 1000 {
                placement.delete("reused").await?;
            }
        }
        for key in 1..100 {
            assert_eq!(
                hosts[key as usize % 3]
                    .call_once(key.to_string(), 1)
                    .await?,
                key
            );
        }
    }
    assert!(
        current.iter().all(|it| it.status().has_ended_upgrade)
            && !waiting[0].status().has_ended_upgrade
    );
    waiting[0]
        .admin()
        .backup()
        .save(folder.join("waiting.backup"))?;

    let placement = current[0].placement();
    let hot: Handle = placement
        .create("range", "hot", Policy::replicas(3))
        .await?;
    let calls = [0; 100]
        .into_iter()
        .chain(1..=3000)
        .map(|key| (hot.clone(), key));
    for call in
        Vec::from_iter(calls.map(|(hot, key)| tokio::spawn(async move { hot.execute(key).await })))
    {
        call.await??;
    }
    current[0]
        .admin()
        .backup()
        .save(folder.join("current.backup"))?;
    let _: Handle = placement
        .create("range", "retiring", Policy::replicas(3))
        .await?;
    std::thread::sleep(Duration::from_secs(5));
    current[2].shutdown_blocking();
    assert!(
        placement
            .with_timeout(Duration::from_millis(700))
            .delete("retiring")
            .await
            .is_err()
    );
    std::process::exit(0)
}

async fn check(folder: &Path) -> Result {
    for (name, port, sums) in [
        ("current", 22900, &[("reused", 7), ("hot", 3100)][..]),
        ("waiting", 22910, &[("reused", 7)]),
    ] {
        for is_restored in [false, true] {
            let hosts = start(
                &folder.join(if is_restored {
                    format!("{name}-restored")
                } else {
                    name.into()
                }),
                port,
                |it| it,
            )?;
            let placement = hosts[1].placement();
            if is_restored {
                placement.enable().await?;
                hosts[1]
                    .admin()
                    .restore(&BackupFile::open(folder.join(format!("{name}.backup")))?)
                    .run()
                    .await?;
            } else {
                assert_eq!(
                    hosts[1].call_once("42", 1).await?,
                    42,
                    "{name}: a key has its first reply"
                );
                assert_eq!(hosts[2].call(0).await?, 99, "{name}");
            }
            for (group, sum) in sums {
                let range: Handle = placement.group(group).await?;
                assert_eq!(range.query(()).await?, *sum, "{name}: {group}");
                while !hosts[1].status().has_ended_upgrade {
                    std::thread::sleep(Duration::from_millis(50));
                }
                assert_eq!(
                    range.execute(7).await?,
                    if *group == "hot" { 2 } else { 8 },
                    "{name}: {group}"
                );
            }
            let again: Handle = placement
                .create("range", "retiring", Policy::replicas(3))
                .await?;
            assert_eq!(again.query(()).await?, 0);
            hosts.iter().for_each(|it| it.shutdown_blocking());
        }
    }
    println!("both clusters and their backups have all values and keys");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [mode, folder] if mode == "write" => write(folder.as_ref()).await,
        [mode, folder] if mode == "check" => check(folder.as_ref()).await,
        _ => Err("pass `check DIRECTORY`".into()),
    }
}
