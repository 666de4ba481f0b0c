//! The commands that concern all regions: `recover`, `abandon-restore`, and the progress of
//! draining a node.

use std::convert::Infallible;
use std::time::{Duration, Instant};

use base64::Engine as _;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::table::{printable, size};
use super::{BASE64, LONG, NoNode, Nodes, STATUS_TIMEOUT, UNAVAILABLE, decode, field, list, print};
use crate::Failure;

/// The time between two looks at the progress.
const LOOK: Duration = Duration::from_millis(500);

/// Returns the options with which `salvage` reads exactly this range, whose keys are in base64. A
/// shell changes none of their characters.
fn salvage_options(range: &Value) -> Result<String, Failure> {
    let keys = [("start", &range[0]), ("end", &range[1])];
    let keys = keys.into_iter().filter(|it| !it.1.is_null());
    let keys: Vec<_> = keys
        .map(|(name, key)| Ok((name, decode(key)?)))
        .collect::<Result<_, Failure>>()?;
    let is_plain = keys
        .iter()
        .flat_map(|it| &it.1)
        .all(|it| it.is_ascii_alphanumeric() || b"_-./:".contains(it));
    let options = keys.iter().map(|(name, key)| match is_plain {
        true => format!("--{name}={}", String::from_utf8_lossy(key)),
        false => format!("--{name}={}", BASE64.encode(key)),
    });
    Ok(Vec::from_iter(options.chain((!is_plain).then(|| "--base64".to_owned()))).join(" "))
}

/// Shows what a recovery would do, and returns the plan.
async fn show_plan(nodes: &mut Nodes, lost: &[u64]) -> Result<Value, Failure> {
    let params = json!({ "lost": lost });
    let mut result = nodes.call("cluster.plan_recovery", &params).await?;
    let text = result["text"]
        .as_str()
        .unwrap_or("Only regions whose other nodes run can be recovered now.");
    text.lines()
        .for_each(|line| eprintln!("{}", printable(line)));
    Ok(result.get_mut("plan").map(Value::take).unwrap_or_default())
}

pub(super) async fn recover(
    mut nodes: Nodes,
    lost: &[u64],
    may_empty: bool,
    is_confirmed: bool,
) -> Result<(), Failure> {
    let mut params = json!({ "lost": lost, "empty": may_empty });
    if !lost.is_empty() {
        let plan = show_plan(&mut nodes, lost).await?;
        if !plan.is_null() {
            params["plan"] = plan;
        }
        if !is_confirmed {
            crate::offline::confirm(lost)?;
        }
    }
    // The answer of the next node would hide what this one has done.
    let result = nodes
        .call_with("cluster.recover", &params, &[UNAVAILABLE])
        .await?;
    let ranges = list(&result, "lost")?;
    let end = |key: &Value| {
        if key.is_null() {
            "the end".to_owned()
        } else {
            key.to_string()
        }
    };
    let lines = ranges.iter().map(|it| {
        format!(
            "the keys from {} to {} {}",
            it[0],
            end(&it[1]),
            if may_empty {
                "are empty now"
            } else {
                "have no replica"
            }
        )
    });
    let summary = format!(
        "{} regions continue with a remaining replica, which can lack recent writes; {} had none",
        result["recovered"], result["without_replica"]
    );
    print(&lines.chain([summary]).collect::<Vec<_>>())?;
    for range in list(&result, "lost_base64").unwrap_or_default() {
        eprintln!(
            "to read lost keys from old files: almadia-store salvage {} FOLDERS",
            salvage_options(range)?
        );
    }
    if may_empty || ranges.is_empty() && result["without_replica"] == 0 {
        return Ok(());
    }
    let advice = "`almadia-store salvage` reads their old files, and `--empty` lets them continue without data";
    Err(format!("some regions have no replica; {advice}").into())
}

pub(super) async fn abandon_restore(mut nodes: Nodes, is_confirmed: bool) -> Result<(), Failure> {
    if !is_confirmed {
        crate::offline::ask("the regions that are not restored yet will be missing")?;
    }
    let result = nodes.call("cluster.abandon_restore", &json!({})).await?;
    print(&[match field(&result, "abandoned")? {
        count if *count == 0 => "no restore is unfinished".to_owned(),
        count => format!(
            "{count} regions are given up; their keys stay unavailable until `cli recover --empty` lets them begin without data"
        ),
    }])
}

/// Returns a line for each node that is being drained.
fn draining(status: &Value) -> Vec<String> {
    let nodes = status["nodes"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|it| it.1["draining"] == true);
    nodes
        .filter_map(|(id, node)| {
            let id = json!(id.parse::<u64>().ok()?);
            let own = list(status, "regions")
                .ok()?
                .iter()
                .filter(|it| list(it, "voters").is_ok_and(|it| it.contains(&id)));
            let (moving, bytes) = (
                own.clone().filter(|it| it["move"].is_object()).count(),
                own.clone().filter_map(|it| it["bytes"].as_u64()).sum(),
            );
            let hint = match moving {
                0 if status["placement"]["paused"] == true => "; this waits for `cli resume`",
                _ if own.clone().any(|it| it["leader"].is_null()) => {
                    "; some have no leader: see `cli health`"
                }
                _ => "",
            };
            Some(format!(
                "draining node {id}: {} regions with {} are left, {moving} are moving{hint}",
                node["regions"],
                size(bytes)
            ))
        })
        .collect()
}

async fn show_draining(mut nodes: Nodes, shown: &mut Vec<String>) -> Infallible {
    loop {
        sleep(if shown.is_empty() { LOOK / 5 } else { LOOK }).await;
        if let Ok(status) = nodes.call("cluster.status", &json!({})).await {
            let lines = draining(&status);
            lines
                .iter()
                .filter(|it| !shown.contains(it))
                .for_each(|it| eprintln!("{it}"));
            *shown = lines;
        }
    }
}

/// Changes the members. A node gives up waiting after two minutes, so the call is repeated as long
/// as draining makes progress.
pub(super) async fn with_progress(
    mut nodes: Nodes,
    method: &str,
    params: &Value,
) -> Result<Value, Failure> {
    let mut shown = Vec::new();
    loop {
        let (before, start, watcher) = (shown.clone(), Instant::now(), nodes.again(STATUS_TIMEOUT));
        let result = tokio::select! {
            result = nodes.call(method, params) => result,
            never = show_draining(watcher, &mut shown) => match never {},
        };
        if shown == before
            || start.elapsed() < LONG / 2
            || !result.as_ref().is_err_and(|it| it.is::<NoNode>())
        {
            return result;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_options_of_salvage_are_safe_in_a_shell() {
        let options = |start: &str, end: Option<&str>| {
            salvage_options(&json!([
                BASE64.encode(start),
                end.map(|it| BASE64.encode(it))
            ]))
            .unwrap()
        };
        assert_eq!(options("", Some("k-1")), "--start= --end=k-1");
        assert_eq!(
            options("a", Some("$(b)")),
            "--start=YQ== --end=JChiKQ== --base64"
        );
        assert_eq!(options("z", None), "--start=z");
    }
}
