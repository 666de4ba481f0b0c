//! Kills and pauses three processes of the bank, while they transfer money and split their ranges.

use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use almadia_processes::{Dialogue, free_address};

use crate::Result;
use crate::server::BRANCHES;

fn ask(host: &mut Dialogue, line: &str) -> Result<String> {
    host.send(line)?;
    Ok(host
        .receive(Duration::from_secs(60))
        .map_err(|it| format!("`{line}` has no answer: {it}"))?)
}

fn expect(host: &mut Dialogue, line: &str, start: &str) -> Result {
    match ask(host, line)? {
        answer if answer.starts_with(start) => Ok(()),
        answer => Err(format!("`{line}` returns {answer}").into()),
    }
}

fn signal(host: &Dialogue, name: &str) -> Result {
    let status = Command::new("sh")
        .args(["-c", "kill -s $0 $1", name, &host.process.id().to_string()])
        .status()?;
    Ok(status
        .success()
        .then_some(())
        .ok_or("a host has ended by itself")?)
}

pub fn run(rounds: usize) -> Result {
    let (folder, addresses) = (
        tempfile::tempdir()?,
        [free_address()?, free_address()?, free_address()?],
    );
    let start = |at: usize| {
        Dialogue::start(
            Command::new(std::env::current_exe()?)
                .arg("serve")
                .arg(folder.path().join(at.to_string()))
                .args(addresses.iter().cycle().skip(at).take(3))
                .stderr(Stdio::null()),
        )
    };
    let mut hosts = vec![start(0)?, start(1)?, start(2)?];
    for (seed, host) in hosts.iter_mut().enumerate() {
        expect(host, &format!("load {seed}"), "started")?;
    }
    let mut transfers = 0;
    for round in 1..=rounds {
        let (at, fault) = (round % 3, ["STOP", "KILL"][round % 2]);
        sleep(Duration::from_secs(2));
        expect(&mut hosts[at], "transfer audit cash rounds 1", "done")?;
        let count: u64 = ask(&mut hosts[at], "count")?.parse()?;
        signal(&hosts[at], fault)?;
        sleep(Duration::from_secs(3));
        if fault == "KILL" {
            (hosts[at], transfers) = (start(at)?, transfers + count);
            expect(&mut hosts[at], &format!("load {}", 2 + round), "started")?;
        } else {
            signal(&hosts[at], "CONT")?;
        }

        (0..BRANCHES).try_for_each(|it| expect(&mut hosts[at], &format!("show {it}"), "sum 0 "))?;
        expect(
            &mut hosts[at],
            "show audit",
            &format!("sum 0 of {{\"cash\": -{round},"),
        )?;
        let ranges = ask(&mut hosts[at], "ranges")?.split(' ').count();
        println!(
            "round {round} of {rounds}: SIG{fault} for host {at}, {ranges} ranges, all money is there"
        );
    }
    for host in &mut hosts {
        transfers += ask(host, "count")?.parse::<u64>()?;
    }
    println!("{transfers} transfers were acknowledged");
    Ok((transfers > 0)
        .then_some(())
        .ok_or("the bank has done no work")?)
}
