//! One placed group for each of 60 tenants. The cluster grows from three hosts to six, and then loses one.
//!
//! `cargo run -p almadia-host --example tenants` runs all hosts in this process.

use std::error::Error;
use std::net::TcpListener;
use std::time::Duration;

use almadia_host::{Context, Host, Placeable, Placed, Placement, Policy, Served, Service};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Notes(Vec<String>);

impl Service for Notes {
    type Command = String;
    type Reply = ();

    fn apply(&mut self, note: String, _: &Context) {
        self.0.push(note);
    }
}

impl Placeable for Notes {
    /// The word to search for.
    type Question = String;
    type Answer = Vec<String>;

    fn answer(&self, word: String) -> Vec<String> {
        self.0
            .iter()
            .filter(|it| it.contains(&word))
            .cloned()
            .collect()
    }
}

type Tenant = Placed<Served<Notes>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    let sockets = (0..6)
        .map(|_| TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<Vec<_>, _>>()?;
    let founders = sockets[..3]
        .iter()
        .map(TcpListener::local_addr)
        .collect::<Result<Vec<_>, _>>()?;
    let mut hosts = Vec::new();
    for (number, socket) in sockets.into_iter().enumerate() {
        let builder = Host::builder(directory.path().join(number.to_string()))
            .name(number.to_string())
            .listener(socket)
            .cluster(founders.iter().map(ToString::to_string))
            .zone(["a", "b", "c"][number % 3])
            .repair_after(Duration::from_secs(3))
            .min_free_bytes(100 << 20)
            .kind("notes", |_| Served::new(Notes::default()));
        // The first group keeps only the members.
        hosts.push(builder.open(())?);
    }

    let placement = hosts[0].placement();
    placement.enable().await?;
    for number in 0..60 {
        let tenant: Tenant = placement
            .create("notes", &format!("tenant {number}"), Policy::up_to(3))
            .await?;
        tenant.call(format!("hello from {number}")).await?;
    }
    show(&placement).await?;

    println!("Three hosts join.");
    for name in ["3", "4", "5"] {
        hosts[0].add_learner(name).await?;
    }
    show(&placement).await?;

    println!("Host 5 is lost.");
    hosts.pop();
    show(&placement).await?;

    let tenant: Tenant = hosts[4].placement().group("tenant 7").await?;
    println!("{:?}", tenant.query("hello".to_owned()).await?);
    Ok(())
}

/// Waits until nothing moves, and prints where the groups are.
async fn show(placement: &Placement) -> Result<(), Box<dyn Error>> {
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let report = placement.report().await?;
        if report.is_at_rest {
            println!("{report}\n");
            return Ok(());
        }
        println!(
            "{} groups move",
            report
                .groups
                .iter()
                .filter(|it| it.moving.is_some())
                .count()
        );
    }
}
