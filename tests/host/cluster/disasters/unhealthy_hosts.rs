//! The answers for operators, and state machines that hang.

use std::thread::sleep;
use std::time::{Duration, Instant};

use serde_json::json;

use super::processes::{Cluster, HostProcess, soon};
use super::program::{Change, Request};
use super::{ACCOUNTS, names, with_default_times};

fn can_stop(host: &HostProcess, members: &[usize]) -> bool {
    host.ask(&Request::CanStop(names(members)))["groups"] == json!([])
}

#[test]
fn hosts_are_restarted_one_at_a_time() {
    let mut cluster = Cluster::new(3).start(ACCOUNTS);
    soon("a safe stop", || {
        can_stop(&cluster.hosts[0], &[1]).then_some(())
    });
    assert!(!can_stop(&cluster.hosts[0], &[1, 2]));
    cluster.hosts[1].kill();
    cluster.hosts[0].ask(&Request::Call(Vec::from_iter(0..ACCOUNTS), Change::Add(0)));
    assert!(!can_stop(&cluster.hosts[0], &[2]));
    cluster.hosts[1].start();
    soon("readiness", || {
        cluster.hosts[1].try_ask(&Request::Ready).ok()
    });
    soon("a safe stop", || {
        can_stop(&cluster.hosts[0], &[2]).then_some(())
    });
    soon("a comparison", || {
        (cluster.hosts[1].ask(&Request::Verify) == json!([true, ACCOUNTS])).then_some(())
    });

    drop(cluster.hosts[0].send(&Request::Call(vec![7], Change::Hang)));
    let error = soon("a dead group", || {
        cluster.hosts[1]
            .try_ask(&Request::Ready)
            .err()
            .filter(|it| it.contains("no progress"))
    });
    assert!(error.contains("group \"7\""), "{error}");
}

fn writes_per_second(host: &HostProcess) -> f64 {
    let count = || host.ask(&Request::Writes).as_f64().unwrap();
    let (before, start) = (count(), Instant::now());
    sleep(Duration::from_secs(10));
    (count() - before) / start.elapsed().as_secs_f64()
}

#[test]
#[ignore = "a measurement"]
fn twenty_hanging_groups_of_a_thousand_leave_the_others_their_speed() {
    let (cluster, hanging) = (with_default_times(3).start(1_000), 20);
    let host = &cluster.hosts[0];
    host.ask(&Request::Spread(hanging..1_000));
    writes_per_second(host);
    let before = writes_per_second(host);
    let _calls =
        Vec::from_iter((0..hanging).map(|it| host.send(&Request::Call(vec![it], Change::Hang))));
    // Five election timeouts.
    sleep(Duration::from_secs(5));
    let after = [(); 2].map(|()| writes_per_second(host));
    println!("{before:.0} writes/s before, and {after:.0?} in the next two periods");
    let status = host.ask(&Request::Status);
    let problems = status["problems"].as_array().unwrap().iter();
    assert_eq!(
        problems
            .filter(|it| it["kind"] == "machine_hanging")
            .count(),
        hanging
    );
    assert!(after.iter().all(|it| it / before >= 0.8));
}
