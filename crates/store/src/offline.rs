//! The command `recover`, which lets a stopped node continue with the data of the remaining nodes,
//! after the cluster has lost a majority.

use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::sync::Arc;

use almadia_host::OnDisk;

use crate::Failure;
use crate::directory::NodeDirectory;
use crate::options::Options;
use crate::region::{RegionId, gaps};
use crate::state::{RegionMachine, State};

/// Turns this node into a new cluster, after a majority of the nodes was lost forever. `lost`
/// contains the ids of all nodes that will stay off. If `is_confirmed` is false, asks the operator
/// whether that is certain. Fails if the cluster can continue without a recovery, or if a node does
/// not answer, but is not in `lost` either. Also fails if another node has data that this node
/// cannot take over. In this case, recover the other node.
pub(crate) fn recover(options: &Options, lost: &[u64], is_confirmed: bool) -> Result<(), Failure> {
    let directory = NodeDirectory::open(&options.data, &options.cluster, options.id)?;
    if directory.identity.is_none() {
        return Err(format!("{} contains no data of a node", options.data.display()).into());
    }
    let state = State::open(&directory.path("state.redb"))?;
    if state.replicas()?.is_some() {
        eprintln!(
            "this node needs space for all regions of the remaining nodes; `cli recover` works without that, and without a restart"
        );
    } else if !gaps(&state.regions()?).is_empty() {
        eprintln!(
            "warning: this node has not received all regions; if another node is left, use `cli recover` or recover that node instead"
        );
    }
    if !is_confirmed {
        confirm(lost)?;
    }
    let first = RegionMachine::new(Arc::clone(&state), RegionId::FIRST);
    let names = lost.iter().map(u64::to_string);
    let host = options.host(&directory, None)?;
    let groups = host.recover(names, OnDisk(first))?;
    state.set_recovered(true)?;
    let word = if state.is_vacated()? {
        "group"
    } else {
        "region"
    };
    for group in groups {
        println!(
            "{word} {}: all entries up to {} were committed; this node continues after entry {}",
            group.id, group.committed, group.last_entry
        );
    }
    println!(
        "Writes that only the lost nodes had are lost. Start this node. The other remaining nodes move their files aside, and \
         join it. Start new nodes with `--join`."
    );
    Ok(())
}

/// Asks the operator whether the lost nodes will stay off. Returns an error unless the answer is
/// yes.
pub(crate) fn confirm(lost: &[u64]) -> io::Result<()> {
    let lost: Vec<String> = lost.iter().map(u64::to_string).collect();
    ask(&format!(
        "nodes {} must never run again with their old data",
        lost.join(", ")
    ))
}

/// Asks the operator to confirm a statement, which begins with a small letter.
pub(crate) fn ask(statement: &str) -> io::Result<()> {
    if !io::stdin().is_terminal() {
        return Err(io::Error::other(format!(
            "{statement}; to confirm this, add `--yes`"
        )));
    }
    let (first, rest) = statement.split_at(1);
    print!(
        "{}{rest}. To confirm this, type `yes`: ",
        first.to_uppercase()
    );
    io::stdout().flush()?;
    let mut answer = String::new();
    io::stdin().lock().read_line(&mut answer)?;
    match answer.trim().eq_ignore_ascii_case("yes") {
        true => Ok(()),
        false => Err(io::Error::other("not confirmed, so nothing was changed")),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::time::Duration;

    use almadia_host::FirstMember;
    use serde_json::json;
    use tokio::time::{Instant, sleep};

    use super::*;
    use crate::client::Client;
    use crate::server::serve;

    /// Creates the directory of node 1 in a cluster of two nodes. The node has applied the splits
    /// of region 1, but has not received the data of the new regions.
    fn without_regions(options: &Options, new: &[u64]) {
        let mut directory = NodeDirectory::open(&options.data, "almadia", 1).unwrap();
        let state = State::open(&directory.path("state.redb")).unwrap();
        state.lose_regions_after("k", &new.iter().copied().map(RegionId).collect::<Vec<_>>());
        let member = |replica: u64| FirstMember {
            replica,
            name: replica.to_string(),
            address: options.peers()[&replica].clone(),
        };
        let first = OnDisk(RegionMachine::new(state, RegionId::FIRST));
        let host = options.host(&directory, None).unwrap();
        drop(host.found(7, 1, &[member(1), member(2)], first).unwrap());
        directory.store_identity("almadia", 1).unwrap();
    }

    #[test]
    fn regions_that_no_node_has_begin_again() {
        let directory = tempfile::tempdir().unwrap();
        let options = Options::of_test(directory.path(), 2);
        without_regions(&options, &[5, 6]);
        let runtime = tokio::runtime::Runtime::new().unwrap();
        let mut client = Client::new(options.listen.clone(), Duration::from_secs(7));
        let deadline = Instant::now() + Duration::from_secs(60);
        runtime.block_on(async {
            let notice = async {
                let mut health = json!(null);
                while !health.to_string().contains("not received all regions") {
                    assert!(Instant::now() < deadline, "{health}");
                    sleep(Duration::from_millis(50)).await;
                    health = client.call("cluster.health", json!({})).await.unwrap();
                }
                assert_eq!(health["ready"], json!(false));
            };
            serve(&options, notice).await.unwrap();
        });
        // This closes all files.
        drop(runtime);
        recover(&options, &[2], true).unwrap();

        let runtime = tokio::runtime::Runtime::new().unwrap();
        client = Client::new(options.listen.clone(), Duration::from_secs(7));
        runtime.block_on(async {
            let use_it = async {
                let mut keys = BTreeMap::from([("a", ""), ("k", ""), ("z", "")]);
                while let Some((key, answer)) = keys.pop_first() {
                    let put = client.call("put", json!({ "key": key, "value": "1" }));
                    if let Err(error) = put.await {
                        assert!(Instant::now() < deadline, "{key}: {answer} {error}");
                        keys.insert(key, "again");
                        sleep(Duration::from_millis(50)).await;
                    }
                }
                let health = client.call("cluster.health", json!({})).await.unwrap();
                let problems = health["problems"].as_array().unwrap();
                let awaits_node =
                    |it: &serde_json::Value| it.to_string().contains("node 2 is still being added");
                assert!(problems.iter().all(awaits_node), "{health}");
                // The change needs all regions.
                client
                    .call("cluster.remove_node", json!({ "node": 9 }))
                    .await
                    .unwrap();
            };
            serve(&options, use_it).await.unwrap();
        });
    }
}
