//! The host of `cargo xtask upgrade`. The old hosts run the version of this file in commit
//! 09dc7a3e, so both must have the same commands, states and input lines.
//!
//! The argument is a `Config` in JSON. Each input line is answered with one line: a `Result` in JSON.

use std::error::Error;
use std::time::Duration;

use almadia_host::{
    BackupFile, Context, Host, Placeable, Placed, Policy, Replicated, Served, Service,
};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const GROUPS: [&str; 3] = ["x", "y", "z"];

/// The numbers of all writes.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Journal(Vec<usize>);

impl Service for Journal {
    /// The text fills the logs, so that hosts write snapshots.
    type Command = (usize, String);
    type Reply = usize;

    fn apply(&mut self, (number, _): Self::Command, _: &Context) -> usize {
        self.0.push(number);
        number
    }
}

impl Placeable for Journal {
    type Question = ();
    type Answer = Vec<usize>;

    fn answer(&self, (): ()) -> Vec<usize> {
        self.0.clone()
    }
}

async fn answer(
    host: &Replicated<Served<Journal>>,
    words: &[&str],
) -> Result<Value, Box<dyn Error>> {
    let placement = host.placement();
    let group = |name| placement.group::<Served<Journal>>(name);
    Ok(match *words {
        ["create"] => {
            placement.enable().await?;
            for name in GROUPS {
                let _: Placed<Served<Journal>> = placement
                    .create("journal", name, Policy::replicas(3))
                    .await?;
            }
            Value::Null
        }
        ["write", key] => {
            let command: (usize, _) = (key.parse()?, ".".repeat(4096));
            json!(match GROUPS.get(command.0 % (GROUPS.len() + 1)) {
                Some(name) => group(name).await?.call_once(key, command).await?,
                None => host.call_once(key, command).await?,
            })
        }
        ["read"] => {
            let mut numbers = host.query(()).await?;
            for name in GROUPS {
                numbers.extend(group(name).await?.query(()).await?);
            }
            json!(numbers)
        }
        ["move"] => {
            let report = placement.report().await?;
            let first = &report.groups[0];
            let to = report
                .hosts
                .iter()
                .find(|it| !first.replicas.contains(&it.name))
                .ok_or("no host is free")?;
            json!(
                placement
                    .move_replica(&first.name, &first.replicas[0], &to.name)
                    .await?
            )
        }
        ["backup", path] => json!(
            host.cluster_backup()
                .write_async(std::fs::File::create(path)?)
                .await?
                .groups
                .len()
        ),
        ["load", path] => {
            let (file, mut numbers) = (BackupFile::open(path)?, Vec::new());
            for group in file
                .summary()
                .groups
                .iter()
                .filter(|it| it.id == 1 || it.name.is_some())
            {
                numbers.extend(
                    file.load(group.id, Served::new(Journal::default()))?
                        .answer(()),
                );
            }
            json!(numbers)
        }
        ["ready"] => json!(host.ready_all().await?),
        ["verify"] => json!(host.verify_all().await?.is_confirmed()),
        _ => json!(host.status()),
    })
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let config = std::env::args().nth(1).ok_or("pass a `Config` in JSON")?;
    let host = Host::from_config(serde_json::from_str(&config)?)
        .max_log_bytes(1 << 20)
        .min_free_bytes(1 << 20)
        .kind("journal", |_| Served::new(Journal::default()))
        .serve(Journal::default())?
        .with_timeout(Duration::from_secs(15));
    for line in std::io::stdin().lines() {
        let result = answer(&host, &Vec::from_iter(line?.splitn(2, ' '))).await;
        println!("{}", json!(result.map_err(|it| it.to_string())));
    }
    Ok(())
}
