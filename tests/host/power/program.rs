//! The program of each host. It reports what its groups contain, and then writes without end.
//! It knows nothing about its disk.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Cursor, Read, Write};
use std::net::TcpListener;
use std::os::fd::AsFd;
use std::os::unix::process::parent_id;
use std::path::PathBuf;
use std::time::Duration;
use std::{env, process, thread};

use almadia_harness::Dice;
use almadia_host::{
    Bytes, Command, DiskStateMachine, OnDisk, Placeable, Placement, Policy, Replicated,
    StateMachine, WriteError,
};
use almadia_host_tests::builder;
use serde::{Deserialize, Serialize};

/// The variable that contains the [`Setup`].
pub(super) const SETUP: &str = "ALMADIA_POWER_HOST";
/// The number of groups that each process reads.
pub(super) const GROUPS: usize = 7;
/// Most commands contain these bytes.
pub(super) const PADDING: &[u8] = &[b'~'; 64];

#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) root: PathBuf,
    /// The position of this host in `cluster`, which is also its name.
    pub(super) at: usize,
    pub(super) cluster: Vec<String>,
    /// No other process has this number.
    pub(super) start: u64,
}

/// A line of the output.
#[derive(Serialize, Deserialize)]
pub(super) enum Report {
    /// The name and the state of a group.
    Found(String, Counts),
    /// The group, the writer and the number of a write.
    Acknowledged(String, String, u64),
    Status(String),
    Failed(String),
}

fn report(report: &Report) {
    println!("\n{}", serde_json::to_string(report).unwrap());
}

/// The last number of each writer. Writers count from 1, so any other step is a lost write or a
/// duplicate.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Counts {
    pub(super) last: BTreeMap<String, u64>,
    pub(super) wrong_steps: Vec<String>,
}

impl StateMachine for Counts {
    type Output = ();

    fn apply(&mut self, command: &Command<'_>) {
        let text = String::from_utf8_lossy(&command.data[..command.data.len().min(40)]);
        let [writer, number] = [0, 1].map(|at| text.split(' ').nth(at).unwrap());
        let number = number.parse().unwrap();
        let last = self.last.insert(writer.to_owned(), number).unwrap_or(0);
        if number != last + 1 {
            self.wrong_steps
                .push(format!("{writer}: {number} after {last}"));
        }
    }

    /// The spaces let a snapshot span several pages.
    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        let spaces = io::repeat(b' ').take(20_000);
        Ok(Box::new(
            Cursor::new(serde_json::to_vec(self)?).chain(spaces),
        ))
    }

    fn restore(&mut self, from: &mut dyn Read) -> io::Result<()> {
        *self = serde_json::from_str(&io::read_to_string(from)?)?;
        Ok(())
    }
}

impl Placeable for Counts {
    type Question = ();
    type Answer = Self;

    fn answer(&self, (): ()) -> Self {
        self.clone()
    }
}

/// A state machine on the disk, which loses everything since its last `flush`.
struct Stored {
    path: PathBuf,
    counts: Counts,
    position: Option<Vec<u8>>,
}

impl Stored {
    fn open(path: PathBuf) -> io::Result<OnDisk<Self>> {
        let (counts, position) = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Default::default(),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        Ok(OnDisk(Self {
            path,
            counts,
            position,
        }))
    }
}

impl DiskStateMachine for Stored {
    type Output = ();

    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: impl FnOnce(Vec<()>) -> Bytes,
    ) -> io::Result<()> {
        let outputs = commands.iter().map(|it| self.counts.apply(it)).collect();
        self.position = Some(finish(outputs).into());
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        Ok(self.position.clone().map(Bytes::from))
    }

    fn flush(&self) -> io::Result<()> {
        let new = self.path.with_extension("new");
        let mut file = File::create(&new)?;
        file.write_all(&serde_json::to_vec(&(&self.counts, &self.position))?)?;
        file.sync_data()?;
        fs::rename(new, &self.path)?;
        File::open(self.path.parent().unwrap())?.sync_all()
    }

    fn snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.counts.snapshot()
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.counts.restore(from)?;
        self.position = Some(position.into());
        Ok(())
    }
}

impl Placeable for Stored {
    type Question = ();
    type Answer = Counts;

    fn answer(&self, (): ()) -> Counts {
        self.counts.clone()
    }
}

async fn pause(milliseconds: u64) {
    tokio::time::sleep(Duration::from_millis(milliseconds)).await;
}

impl Setup {
    fn open(&self) -> Result<Replicated<Counts>, Box<dyn Error>> {
        let socket = TcpListener::from(io::stdin().as_fd().try_clone_to_owned()?);
        let root = self.root.clone();
        let path = move |id, replica| root.join(format!("{id}-{replica}"));
        let same_path = path.clone();
        let remove = move |id, replica| match fs::remove_file(same_path(id, replica)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        };
        Ok(builder(&self.root.join("host"), &socket, &self.cluster)
            .name(self.at.to_string())
            .max_log_bytes(1 << 20)
            .min_free_bytes(0)
            .kind("counts", |_| Counts::default())
            .kind_on_disk(
                "stored",
                move |it| Stored::open(path(it.id, it.replica)),
                move |it| remove(it.id, it.replica),
            )
            .open(Counts::default())?)
    }

    fn on_all_hosts(&self) -> Policy {
        Policy::replicas(self.cluster.len())
    }

    /// Writes `count` numbers in commands of many sizes, with pauses of some milliseconds. Ends
    /// when the outcome of a write is unknown.
    async fn write(
        &self,
        group: &str,
        (count, milliseconds): (u64, u64),
        send: impl AsyncFn(Vec<u8>) -> Result<(), WriteError>,
    ) {
        let (writer, mut dice) = (self.start.to_string(), Dice::new(self.start));
        for number in 1..=count {
            let limit = [20, 300, 5000, 40_000, 90_000][dice.position(5)];
            let mut command = format!("{writer} {number} ").into_bytes();
            command.extend(vec![PADDING[0]; dice.position(limit)]);
            while let Err(error) = send(command.clone()).await {
                if error.may_be_applied() {
                    return;
                }
                pause(100).await;
            }
            report(&Report::Acknowledged(group.into(), writer.clone(), number));
            pause(milliseconds).await;
        }
    }

    /// Creates the placed groups. Another host or an earlier process may have done so.
    async fn create_groups(&self, placement: &Placement) -> Result<(), Box<dyn Error>> {
        placement.enable().await?;
        let is_lasting = |name: &&String| name.starts_with("placed");
        while placement.names().await?.iter().filter(is_lasting).count() < 3 {
            let (one, all) = (Policy::replicas(1), self.on_all_hosts());
            drop(
                placement
                    .create::<Counts>("counts", "placed", all.clone())
                    .await,
            );
            for (name, policy) in [("placed-moving", one), ("placed-stored", all)] {
                drop(
                    placement
                        .create::<OnDisk<Stored>>("stored", name, policy)
                        .await,
                );
            }
            pause(50).await;
        }
        Ok(())
    }

    /// Moves the only replica of a group to this host, again and again.
    async fn attract_replica(&self, placement: &Placement) {
        let to = self.at.to_string();
        for from in (0..self.cluster.len()).cycle().map(|it| it.to_string()) {
            drop(placement.move_replica("placed-moving", &from, &to).await);
            pause(1000).await;
        }
    }

    async fn create_and_delete(&self, placement: &Placement) {
        let name = self.at.to_string();
        loop {
            let created = placement.create::<OnDisk<Stored>>("stored", &name, self.on_all_hosts());
            if let Ok(group) = created.await {
                _ = group.write("short-lived 1 ").await;
            }
            drop(placement.delete(&name).await);
            pause(200).await;
        }
    }

    async fn run(&self) -> Result<(), Box<dyn Error>> {
        let host = self.open()?;
        let closed = host.group(2, Counts::default()).await?;
        let rare = host.group(3, Counts::default()).await?;
        let stored = host
            .group(4, Stored::open(self.root.join("stored"))?)
            .await?;
        let placement = host.placement();
        self.create_groups(&placement).await?;
        let placed = placement.group::<Counts>("placed").await?;
        let both = placement.group::<OnDisk<Stored>>("placed-stored").await?;
        let moving = placement.group::<OnDisk<Stored>>("placed-moving").await?;

        let states: [_; GROUPS] = [
            ("first", host.read(Counts::clone).await?),
            ("closed", closed.read(Counts::clone).await?),
            ("rare", rare.read(Counts::clone).await?),
            ("stored", stored.read(|it| it.counts.clone()).await?),
            ("placed", placed.query(()).await?),
            ("placed-stored", both.query(()).await?),
            ("placed-moving", moving.query(()).await?),
        ];
        for (group, counts) in states {
            report(&Report::Found(group.into(), counts));
        }

        let every = |milliseconds| (u64::MAX, milliseconds);
        tokio::join!(
            self.write("first", every(5), async |it| host.write(it).await),
            self.write("rare", every(400), async |it| rare.write(it).await),
            self.write("stored", every(10), async |it| stored.write(it).await),
            self.write("placed", every(10), async |it| placed.write(it).await),
            self.write("placed-stored", every(10), async |it| both.write(it).await),
            self.write("placed-moving", every(30), async |it| moving
                .write(it)
                .await),
            self.attract_replica(&placement),
            async {
                // The entries of a closed group move into kept files.
                self.write("closed", (12, 0), async |it| closed.write(it).await)
                    .await;
                if self.at == 0 {
                    _ = host.close_group(2).await;
                }
                self.create_and_delete(&placement).await;
            },
            async {
                loop {
                    let status = host.status();
                    report(&Report::Status(format!(
                        "{:?} {:?}",
                        status.state, status.problems
                    )));
                    pause(1000).await;
                }
            }
        );
        Ok(())
    }
}

#[tokio::test]
#[ignore = "the other tests start this as a process"]
async fn run() {
    let Ok(setup) = env::var(SETUP) else { return };
    let (setup, parent): (Setup, _) = (serde_json::from_str(&setup).unwrap(), parent_id());
    thread::spawn(move || {
        while parent_id() == parent {
            thread::sleep(Duration::from_millis(500));
        }
        process::exit(1);
    });
    if let Err(error) = setup.run().await {
        report(&Report::Failed(format!("host {}: {error}", setup.at)));
    }
}
