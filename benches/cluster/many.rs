//! What many groups cost: to create them, to keep them while they are idle, and to lose and restart a host.

use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use almadia_host::{Command, Host, StateMachine};

use crate::processes::{HOSTS, Hosts};
use crate::service::{all, open};

const COUNTS: [usize; 3] = [1000, 10_000, 100_000];
/// The name of each row, and its unit.
const ROWS: [(&str, &str); 6] = [
    ("create all groups", "s"),
    ("then one write to every group", "s"),
    ("processor use of an idle host", "%"),
    ("memory of a host", "MB"),
    ("kill a host, then one write to every group", "s"),
    ("restart that host, then one read of every group", "s"),
];
/// A step that takes longer has no result.
const PATIENCE: Duration = Duration::from_secs(90);
/// The time over which the processor use is measured.
const IDLE: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(crate) struct Counter(pub(crate) u64);

impl StateMachine for Counter {
    type Output = ();

    fn apply(&mut self, _: &Command<'_>) {
        self.0 += 1;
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

/// Answers each line of the input with one line. `open N` opens N groups, `write` writes to each, and `read N` checks that each has N
/// writes.
pub(crate) fn serve(
    directory: &str,
    address: &str,
    cluster: &[String],
) -> Result<(), Box<dyn Error>> {
    let builder = Host::builder(directory).listen(address).cluster(cluster);
    let mut groups = vec![builder.open(Counter::default())?];
    for line in io::stdin().lines() {
        match line?.split_once(' ') {
            Some(("open", count)) => open(&mut groups, count.parse()?)?,
            Some(("read", writes)) => {
                let writes: u64 = writes.parse()?;
                let reads = groups.iter().cloned();
                for read in all(reads.map(|it| async move { it.read(|it| it.0).await }))? {
                    assert_eq!(read?, writes, "a write is lost or repeated");
                }
            }
            _ => {
                let writes = groups.iter().cloned();
                let written = all(writes.map(|it| async move { it.write(&[7; 16][..]).await }))?;
                written.into_iter().collect::<Result<(), _>>()?;
            }
        }
        println!();
    }
    Ok(())
}

/// Prints a table with a column for each number of groups, and draws it.
pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut table = ROWS.map(|(name, _)| format!("| {name} |"));
    let mut panels = ROWS.map(|(name, unit)| (format!("{name} ({unit})"), Vec::new()));
    for count in COUNTS {
        let mut rows = ROWS.iter().zip(&mut table).zip(&mut panels);
        let mut add = |value: f64| {
            if let Some((((name, unit), row), panel)) = rows.next() {
                let text = format!("{value:.*} {unit}", if value < 50.0 { 2 } else { 0 });
                eprintln!("{count} groups, {name}: {text}");
                *row += &format!(" {text} |");
                panel.1.push((count as f64, value));
            }
        };
        column(directory, count, &mut add)?;
        let missing = format!(" no result in {} s |", PATIENCE.as_secs());
        rows.for_each(|((_, row), _)| *row += &missing);
    }
    let counts = COUNTS.map(|it| format!("{it} groups")).join(" | ");
    println!("| | {counts} |\n|---|---|---|---|\n{}\n", table.join("\n"));
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("groups.svg");
    println!("The figure is in {}\n", path.display());
    crate::figure::draw(&path, &panels)
}

/// Passes the value of each row to `add`. Ends early if a step has taken too long.
fn column(directory: &Path, count: usize, add: &mut impl FnMut(f64)) -> Result<(), Box<dyn Error>> {
    let (mut hosts, open) = (
        Hosts::start_as("many-groups", directory)?,
        format!("open {count}"),
    );
    let (everyone, first, last) = (0..HOSTS, 0..1, HOSTS - 1..HOSTS);
    let seconds = |start: Instant| start.elapsed().as_secs_f64();
    // The formation of the cluster does not count.
    let is_formed = hosts.ask(everyone.clone(), "read 0", PATIENCE)?;
    for (asked, line) in [(everyone, &*open), (first.clone(), "write")] {
        let start = Instant::now();
        if !is_formed || !hosts.ask(asked, line, PATIENCE)? {
            return Ok(());
        }
        add(seconds(start));
    }

    sleep(crate::CALM);
    let before = hosts.cpu_seconds()?;
    sleep(IDLE);
    let share = (hosts.cpu_seconds()? - before) / IDLE.as_secs_f64() / HOSTS as f64;
    add(100.0 * share);
    add(hosts.largest_memory()? as f64 / 1e6);

    hosts.kill_last();
    let start = Instant::now();
    if !hosts.ask(first, "write", PATIENCE)? {
        return Ok(());
    }
    add(seconds(start));

    let start = Instant::now();
    hosts.start_next()?;
    if !hosts.ask(last.clone(), &open, PATIENCE)? || !hosts.ask(last, "read 2", PATIENCE)? {
        return Ok(());
    }
    add(seconds(start));
    Ok(())
}
