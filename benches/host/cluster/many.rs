//! What many plain groups and many placed services cost: to create them, to keep them while they
//! are idle, and to lose and restart a host.

use std::error::Error;
use std::io::{self, Read};
use std::path::Path;
use std::thread::sleep;
use std::time::{Duration, Instant};

use almadia_host::{Command, HostBuilder, StateMachine};

use crate::median;
use crate::processes::{HOSTS, Hosts};
use crate::service::{all, open};

const COUNTS: [usize; 3] = [1000, 10_000, 100_000];
const RUNS: usize = 3;
/// The key of each row, its name and its unit.
const ROWS: [(&str, &str, &str); 6] = [
    ("create", "create all groups", "s"),
    ("write", "then one write to every group", "s"),
    ("idle", "processor use of an idle host", "%"),
    ("memory", "memory of a host", "MB"),
    (
        "failover",
        "kill a host, then one write to every group",
        "s",
    ),
    (
        "restart",
        "restart that host, then one read of every group",
        "s",
    ),
];

struct Sort {
    name: &'static str,
    /// The first argument of its processes.
    program: &'static str,
    /// The command after which the cluster is ready for such groups.
    formation: &'static str,
    /// The commands that create the groups, each with the number of the hosts that get it.
    /// Afterwards, all hosts have opened all replicas.
    creation: &'static [(&'static str, usize)],
}

const SORTS: [Sort; 2] = [
    Sort {
        name: "plain groups",
        program: "many-groups",
        formation: "read 0",
        creation: &[("open", HOSTS)],
    },
    Sort {
        name: "placed services",
        program: "tenant-host",
        formation: "enable",
        creation: &[("create", 1), ("replicas", HOSTS)],
    },
];
/// A step that takes longer has no result.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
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

/// Answers each line of the input with one line. `open N` opens N groups, `write` writes to each,
/// and `read N` checks that each has N writes.
pub(crate) fn serve(builder: HostBuilder) -> Result<(), Box<dyn Error>> {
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

/// The value of each row. The last ones are missing if a step has taken too long.
type Column = Vec<f64>;

/// Returns the median of a row over all runs, unless one of them has no result.
fn median_of(runs: &[[Column; 2]], value: impl Fn(&[Column; 2]) -> Option<f64>) -> Option<f64> {
    runs.iter().map(value).collect::<Option<_>>().map(median)
}

/// Prints a table with a column for each number and each sort of groups, and draws it.
pub(crate) fn measure(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut runs = COUNTS.map(|_| Vec::new());
    for _ in 0..RUNS {
        for (count, runs) in COUNTS.into_iter().zip(&mut runs) {
            let mut columns = [Column::new(), Column::new()];
            for (sort, values) in SORTS.iter().zip(&mut columns) {
                column(directory, sort, count, &mut |value| {
                    let (_, name, unit) = ROWS[values.len()];
                    eprintln!("{count} {}, {name}: {value:.2} {unit}", sort.name);
                    values.push(value);
                })?;
            }
            runs.push(columns);
        }
    }
    let heads = COUNTS.map(|count| SORTS.map(|it| format!(" {count} {} |", it.name)).concat());
    println!(
        "| |{}\n|---|{}",
        heads.concat(),
        "---|".repeat(2 * COUNTS.len())
    );
    let (mut panels, mut ratios) = (Vec::new(), String::new());
    for (row, (key, name, unit)) in ROWS.into_iter().enumerate() {
        let mut lines = SORTS.map(|it| (it.name, Vec::new()));
        print!("| {name} |");
        for (count, runs) in COUNTS.into_iter().zip(&runs) {
            for (sort, line) in lines.iter_mut().enumerate() {
                let value = median_of(runs, |it| it[sort].get(row).copied());
                match value {
                    Some(it) => print!(" {it:.*} {unit} |", if it < 50.0 { 2 } else { 0 }),
                    None => print!(" no result in {} s |", STEP_TIMEOUT.as_secs()),
                }
                line.1.extend(value.map(|it| (count as f64, it)));
            }
            if let Some(ratio) = median_of(runs, |it| Some(it[1].get(row)? / it[0].get(row)?)) {
                ratios += &format!("RATIO placed_{key}_{count} {ratio:.2}\n");
            }
        }
        println!();
        panels.push((format!("{name} ({unit})"), lines));
    }
    let path = Path::new(env!("CARGO_TARGET_TMPDIR")).join("groups.svg");
    println!("\n{ratios}The figure is in {}\n", path.display());
    crate::figure::draw(&path, &panels)
}

/// Passes the value of each row to `add`. Ends early if a step has taken too long.
fn column(
    directory: &Path,
    sort: &Sort,
    count: usize,
    add: &mut impl FnMut(f64),
) -> Result<(), Box<dyn Error>> {
    let (mut hosts, open) = (
        Hosts::start_as(sort.program, directory)?,
        format!("open {count}"),
    );
    let (everyone, first, last) = (0..HOSTS, 0..1, HOSTS - 1..HOSTS);
    let seconds = |start: Instant| start.elapsed().as_secs_f64();
    // The formation of the cluster does not count.
    if !hosts.ask(everyone, sort.formation, STEP_TIMEOUT)? {
        return Ok(());
    }
    let start = Instant::now();
    for &(command, asked) in sort.creation {
        if !hosts.ask(0..asked, &format!("{command} {count}"), STEP_TIMEOUT)? {
            return Ok(());
        }
    }
    add(seconds(start));

    let start = Instant::now();
    if !hosts.ask(first.clone(), "write", STEP_TIMEOUT)? {
        return Ok(());
    }
    add(seconds(start));

    sleep(crate::CALM);
    let before = hosts.cpu_seconds()?;
    sleep(IDLE);
    let share = (hosts.cpu_seconds()? - before) / IDLE.as_secs_f64() / HOSTS as f64;
    add(100.0 * share);
    add(hosts.memory()?.iter().map(|it| it[0]).fold(0, u64::max) as f64 / 1e6);

    hosts.kill_last();
    let start = Instant::now();
    if !hosts.ask(first, "write", STEP_TIMEOUT)? {
        return Ok(());
    }
    add(seconds(start));

    let start = Instant::now();
    hosts.start_next()?;
    if !hosts.ask(last.clone(), &open, STEP_TIMEOUT)? || !hosts.ask(last, "read 2", STEP_TIMEOUT)? {
        return Ok(());
    }
    add(seconds(start));
    Ok(())
}
