//! Four hosts in one process, with key ranges on the disk: fenced writes, sizes, a split, a move and a restored group.
//!
//! Usage: PROGRAM write DIRECTORY, or PROGRAM check DIRECTORY. The hosts listen on the ports 22700 to 22703.

#[path = "../range.rs"]
mod range;

use std::path::Path;
use std::time::Duration;

use almadia_host::{BackupFile, Host, OnDisk, Placeable, Placed, Policy, Replicated, WriteError};

use self::range::Range;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;
type Handle = Placed<OnDisk<Range>>;

impl Placeable for Range {
    type Question = ();
    type Answer = u64;

    fn answer(&self, (): ()) -> u64 {
        self.values.values().sum()
    }

    fn size_bytes(&self) -> Option<u64> {
        Some((self.values.len() as u64) << 20)
    }
}

fn start(folder: &Path) -> Result<Vec<Replicated<()>>> {
    let address = |it| format!("127.0.0.1:{}", 22700 + it);
    let host = |number: u16| {
        let directory = folder.join(number.to_string());
        let builder = Host::builder(&directory)
            .name(number.to_string())
            .listen(address(number))
            .cluster((0..4).map(address));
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
        Ok(builder
            .max_log_bytes(1 << 20)
            .kind_on_disk("range", move |it| open(it.id), move |it| remove(it.id))
            .open(())?)
    };
    (0..4).map(host).collect()
}

async fn leader(hosts: &[Replicated<()>], name: &str) -> Result<Handle> {
    for host in hosts.iter().cycle().take(600) {
        let range: Handle = host.placement().group(name).await?;
        if range.read_fenced(|_| ()).await.is_ok() {
            return Ok(range);
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Err(format!("{name} has no leader").into())
}

async fn add(hosts: &[Replicated<()>], name: &str, key: u64) -> Result {
    let range = leader(hosts, name).await?;
    Ok(range
        .write_fenced(
            range.read_fenced(|_| ()).await?.1,
            format!(r#"["add", {key}, {key}]"#),
        )
        .await?)
}

async fn write(folder: &Path) -> Result {
    let hosts = start(&folder.join("data"))?;
    let placement = hosts[0].placement();
    placement.enable().await?;
    placement.set_balancing(false).await?;
    let _: Handle = placement
        .create("range", "low", Policy::replicas(3))
        .await?;
    for key in 0..100 {
        add(&hosts, "low", key).await?;
    }
    let low = leader(&hosts, "low").await?;
    let ((), old) = low.read_fenced(|_| ()).await?;
    let high = low
        .split("high", r#"["keep", 0, 50]"#, r#"["keep", 50, 100]"#)
        .await?;
    let replicas = high.status().await?.replicas;
    let spare = (0..4)
        .map(|it| it.to_string())
        .find(|it| !replicas.contains(it))
        .ok_or("no spare host")?;
    placement.move_replica("high", &replicas[0], &spare).await?;
    hosts[0]
        .admin()
        .backup()
        .save(folder.join("saved.backup"))?;
    hosts[0]
        .admin()
        .restore(&BackupFile::open(folder.join("saved.backup"))?)
        .group_as("high", "copy")
        .run()
        .await?;
    assert_eq!(
        low.write_fenced(old, r#"["add", 1, 1000000]"#).await,
        Err(WriteError::Fenced)
    );
    add(&hosts, "low", 7).await?;
    std::thread::sleep(Duration::from_secs(15));
    std::process::exit(0)
}

async fn check(folder: &Path) -> Result {
    for (data, sums) in [
        ("data", &[("low", 1232), ("high", 3725), ("copy", 3725)][..]),
        ("restored", &[("low", 1225), ("high", 3725)]),
    ] {
        let hosts = start(&folder.join(data))?;
        if data == "restored" {
            hosts[0].placement().enable().await?;
            hosts[0].placement().set_balancing(false).await?;
            hosts[0]
                .admin()
                .restore(&BackupFile::open(folder.join("saved.backup"))?)
                .run()
                .await?;
        }
        for &(name, sum) in sums {
            add(&hosts, name, 1).await?;
            let range = leader(&hosts, name).await?;
            assert_eq!(
                range.read_local(|it| it.answer(())).await?,
                sum + 1,
                "{data}: {name}"
            );
        }
        hosts.iter().for_each(Replicated::shutdown_blocking);
    }
    println!("the directories and the backup have all fenced writes, and not the refused one");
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
