//! One host of three with many groups, controlled through standard input.
//!
//! Arguments: directory, host number (1 to 3), base port, number of groups. Each input line is answered with one line:
//! `write` adds the group's position (1, 2, ...) to every group, and `read` prints the sum of all groups.

use std::io::{self, Read};
use std::time::Instant;

use almadia_host::{Command, Host, StateMachine};
use futures::{executor::block_on, future::join_all};

#[derive(Default)]
struct Sum(u64);

impl StateMachine for Sum {
    type Output = u64;

    fn apply(&mut self, command: &Command<'_>) -> u64 {
        self.0 += u64::from_le_bytes(command.data[..8].try_into().unwrap());
        self.0
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        Ok(Box::new(io::Cursor::new(self.0.to_le_bytes())))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        let mut bytes = [0; 8];
        from.read_exact(&mut bytes)?;
        self.0 = u64::from_le_bytes(bytes);
        Ok(())
    }
}

fn main() {
    let args: Vec<String> = std::env::args().collect();
    let number: u16 = args[2].parse().unwrap();
    let port: u16 = args[3].parse().unwrap();
    let count: u64 = args[4].parse().unwrap();
    let setting = |name| {
        std::env::var(name)
            .ok()
            .map(|text| text.parse::<u64>().unwrap())
    };
    let start = Instant::now();
    let mut builder = Host::builder(&args[1])
        .name(format!("host-{number}"))
        .listen(("127.0.0.1", port + number))
        .cluster((1..=3).map(|host| format!("127.0.0.1:{}", port + host)));
    if let Some(bytes) = setting("LOG_BYTES") {
        builder = builder.max_log_bytes(bytes);
    }
    let first = builder.open(Sum::default()).unwrap();
    let others = block_on(join_all(
        (2..=count).map(|id| first.group(id, Sum::default())),
    ));
    let mut groups = vec![first.clone()];
    groups.extend(others.into_iter().map(Result::unwrap));
    println!("{:.3} open", start.elapsed().as_secs_f64());
    let size = setting("COMMAND_BYTES").unwrap_or(16) as usize;
    for line in io::stdin().lines() {
        let start = Instant::now();
        let answer: u64 = match line.unwrap().as_str() {
            "write" => {
                let writes = groups.iter().zip(1u64..).map(|(group, value)| {
                    let mut command = value.to_le_bytes().to_vec();
                    command.resize(size, 0);
                    group.write(command)
                });
                block_on(join_all(writes))
                    .into_iter()
                    .map(Result::unwrap)
                    .sum()
            }
            "leads" => first.status().is_leader.into(),
            _ => {
                let reads = groups.iter().map(|group| group.read(|sum| sum.0));
                block_on(join_all(reads))
                    .into_iter()
                    .map(Result::unwrap)
                    .sum()
            }
        };
        println!("{:.3} {answer}", start.elapsed().as_secs_f64());
    }
}
