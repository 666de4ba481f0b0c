//! Starts a cluster in a temporary directory, and shows splits, a move and a crash.

use std::env;
use std::io::{BufRead, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use almadia_processes::{Process, free_address};
use almadia_ranges::{Client, Failed, Result, Route, init};
use tokio::time::{sleep, timeout};

const KEYS: usize = 104;
const CLUSTER: usize = 1;
const SPLIT_BYTES: usize = 8000;
const LOG_BYTES: usize = 1 << 20;

pub(crate) async fn run() -> Result {
    let directory = tempfile::tempdir()?;
    let mut addresses = Vec::new();
    for machine in 1..=4 {
        addresses.push(free_address()?.parse()?);
        init(&directory.path().join(machine.to_string()))?;
    }
    let start = |machine| start(directory.path(), machine, &addresses);
    let mut client = Client::new(addresses.clone());

    println!("Starting machines 1 to 3, and writing {KEYS} keys.");
    let mut processes = vec![start(1)?, start(2)?, start(3)?];
    load(&mut client, "first").await?;
    let split = async {
        while routes(&mut client).await?.len() < 4 {
            sleep(Duration::from_millis(100)).await;
        }
        Ok::<_, Failed>(())
    };
    timeout(Duration::from_secs(60), split).await??;
    show(&mut client).await?;

    println!("\nStarting machine 4, and moving the first range there from machine 1.");
    processes.push(start(4)?);
    client.move_range("", 1, 4).await?;
    show(&mut client).await?;

    println!("\nKilling machine 2, and overwriting all keys.");
    drop(processes.remove(1));
    check(&mut client, "first").await?;
    load(&mut client, "other").await?;
    show(&mut client).await?;

    println!("\nRestarting machine 2, and killing machine 3.");
    processes[1] = start(2)?;
    check(&mut client, "other").await
}

/// Starts a machine, and prints its output.
fn start(directory: &Path, machine: usize, addresses: &[SocketAddr]) -> Result<Process> {
    let mut command = Command::new(env::current_exe()?);
    command
        .arg("serve")
        .arg(directory.join(machine.to_string()));
    command.args([CLUSTER, machine, SPLIT_BYTES, LOG_BYTES].map(|it| it.to_string()));
    command.args(addresses.iter().map(SocketAddr::to_string));
    let mut process = Process::start(command.stdout(Stdio::piped()))?;
    let output = BufReader::new(process.stdout.take().ok_or("the output is not piped")?);
    let lines = output.lines().map_while(Result::ok);
    thread::spawn(move || lines.for_each(|line| println!("  machine {machine}: {line}")));
    Ok(process)
}

fn pairs(round: &str) -> impl Iterator<Item = (String, String)> {
    let keys = ('a'..='z').cycle().zip(0..KEYS);
    keys.map(move |(letter, number)| (format!("{letter}{number}"), format!("{round}{number:0245}")))
}

async fn load(client: &mut Client, round: &str) -> Result {
    for (key, value) in pairs(round) {
        client.put(&key, Some(&value)).await?;
    }
    Ok(())
}

async fn check(client: &mut Client, round: &str) -> Result {
    for (key, value) in pairs(round) {
        if client.get(&key).await? != Some(value) {
            return Err(format!("the key {key} has a wrong value").into());
        }
    }
    println!("All {KEYS} keys have their values.");
    Ok(())
}

async fn routes(client: &mut Client) -> Result<Vec<Route>, Failed> {
    let (mut routes, mut next) = (Vec::new(), Some(String::new()));
    while let Some(key) = next {
        let route = client.locate(&key).await?;
        next = route.range.end.clone();
        routes.push(route);
    }
    Ok(routes)
}

async fn show(client: &mut Client) -> Result {
    let routes = routes(client).await?;
    println!("  from    epoch  leader  machines");
    for Route {
        range,
        mut machines,
        leader,
    } in routes
    {
        machines.sort_unstable();
        let (start, leader) = (format!("{:?}", range.start), leader.unwrap_or_default());
        println!("  {start:<8}{:<7}{leader:<8}{machines:?}", range.epoch);
    }
    Ok(())
}
