//! Three hosts in one process, with transactions on key ranges, a fenced split, and idempotency keys after a finalized upgrade.
//!
//! Usage: PROGRAM write DIRECTORY, or PROGRAM check DIRECTORY. The hosts listen on the ports 22800 to 22802.

#[path = "../range.rs"]
mod range;

use std::io::{self};
use std::path::Path;
use std::time::Duration;

use almadia_host::{BackupFile, Bytes, Context, Host, Keys, OnDisk, Placeable, Placed, Policy};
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

/// A request adds its key to the value of that key, at most twice. The response is the new value.
impl Transactional for Range {
    type Request = u64;
    type Response = Option<u64>;

    fn keys(key: &u64) -> Keys {
        Keys::of([key.to_be_bytes()])
    }

    fn evaluate(&self, key: u64) -> io::Result<(Option<Bytes>, Option<u64>)> {
        let value = Some(self.values.get(&key).unwrap_or(&0) + key).filter(|it| *it <= 2 * key);
        Ok((
            value.map(|it| format!(r#"["put", {key}, {it}]"#).into()),
            value,
        ))
    }
}

fn start(folder: &Path) -> Result<Vec<ServiceHandle<Counter>>> {
    let address = |it| format!("127.0.0.1:{}", 22800 + it);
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
        let builder = builder
            .max_log_bytes(1 << 20)
            .keep_keys(Duration::from_secs(100_000_000));
        Ok(builder
            .transactional_kind("range", move |it| open(it.id), move |it| remove(it.id))
            .serve(Counter::default())?)
    };
    (0..3).map(host).collect()
}

async fn add(hosts: &[ServiceHandle<Counter>], key: u64) -> Result<Option<u64>> {
    let placement = hosts[key as usize % 3].placement();
    placement.refresh().await?;
    let range: Handle = placement.range_of("keys/", &format!("{key:02}")).await?;
    Ok(range.execute(key).await?)
}

async fn write(folder: &Path) -> Result {
    let hosts = start(&folder.join("data"))?;
    let placement = hosts[0].placement();
    placement.enable().await?;
    let _: Handle = placement
        .create("range", "keys/", Policy::replicas(3))
        .await?;
    for key in 1..100 {
        assert_eq!(add(&hosts, key).await?, Some(key));
        assert_eq!(
            hosts[key as usize % 3]
                .call_once(key.to_string(), 1)
                .await?,
            key
        );
    }
    for host in &hosts {
        let range: Handle = host.placement().group("keys/").await?;
        if let Ok(((), fence)) = range.read_fenced(|_| ()).await {
            range
                .split_fenced(
                    fence,
                    "keys/50",
                    r#"["keep", 0, 50]"#,
                    r#"["keep", 50, 100]"#,
                )
                .await?;
            break;
        }
    }
    hosts[0]
        .admin()
        .backup()
        .save(folder.join("saved.backup"))?;
    for (key, response) in [(7, Some(14)), (7, None), (70, Some(140)), (70, None)] {
        assert_eq!(add(&hosts, key).await?, response);
    }
    assert!(hosts.iter().all(|it| it.status().has_ended_upgrade));
    std::thread::sleep(Duration::from_secs(5));
    std::process::exit(0)
}

async fn check(folder: &Path) -> Result {
    for (data, sums, seventh) in [
        ("data", [1232, 3795], None),
        ("restored", [1225, 3725], Some(14)),
    ] {
        let hosts = start(&folder.join(data))?;
        if data == "restored" {
            hosts[0].placement().enable().await?;
            hosts[0]
                .admin()
                .restore(&BackupFile::open(folder.join("saved.backup"))?)
                .run()
                .await?;
        } else {
            assert_eq!(
                hosts[1].call_once("42", 1).await?,
                42,
                "a key has its first reply"
            );
            assert_eq!(hosts[2].call(0).await?, 99);
        }
        for (name, sum) in ["keys/", "keys/50"].into_iter().zip(sums) {
            let range: Handle = hosts[1].placement().group(name).await?;
            assert_eq!(range.query(()).await?, sum, "{data}: {name}");
        }
        assert_eq!(
            (add(&hosts, 7).await?, add(&hosts, 80).await?),
            (seventh, Some(160)),
            "{data}"
        );
        hosts.iter().for_each(|it| it.shutdown_blocking());
    }
    println!("the directories and the backup have all transactions and keys");
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    match &Vec::from_iter(std::env::args().skip(1))[..] {
        [mode, folder] if mode == "write" => write(folder.as_ref()).await,
        [mode, folder] if mode == "check" => check(folder.as_ref()).await,
        _ => Err("pass `write DIRECTORY` or `check DIRECTORY`".into()),
    }
}
