//! Several groups on the same hosts.

use std::thread::sleep;
use std::time::Duration;

use almadia_host::{Divergence, FirstMember, OpenError, Replicated, WriteError};
use pollster::block_on;
use tempfile::TempDir;

use super::{Counter, TIMEOUT, builder, open, sockets, wait_until};

const GROUPS: u64 = 12;

/// Opens all groups of a host.
fn groups(host: &Replicated<Counter>) -> Vec<Replicated<Counter>> {
    let ids = 2..2 + GROUPS;
    ids.map(|id| host.group_blocking(id, Counter::default()).unwrap())
        .collect()
}

#[test]
fn each_group_has_its_own_state() {
    let directory = TempDir::new().unwrap();
    for round in 1..=3 {
        let host = almadia_host::Host::builder(directory.path());
        let host = host.open(Counter::default()).unwrap();
        let groups = groups(&host);
        for (number, group) in groups.iter().enumerate() {
            let command = "x".repeat(number);
            assert_eq!(group.write_blocking(command), Ok(number as u64 * round));
        }
        assert_eq!(host.read_blocking(|it| it.0), Ok(0));
    }
}

#[test]
fn groups_go_on_without_any_one_of_their_hosts() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let open_at = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    // Groups can be created only when the cluster is formed.
    let hosts = [0, 1, 2].map(open_at);
    let mut hosts = hosts.map(|host| {
        let groups = groups(&host);
        Some((host, groups))
    });
    let mut expected = 0;
    for stopped in 0..3 {
        let write = |hosts: &[Option<(_, Vec<Replicated<Counter>>)>], expected| {
            for (_, groups) in hosts.iter().flatten() {
                for group in groups {
                    group.write_blocking("x").unwrap();
                }
            }
            for (_, groups) in hosts.iter().flatten() {
                for group in groups {
                    assert_eq!(group.read_blocking(|it| it.0), Ok(expected));
                }
            }
        };
        expected += 3;
        write(&hosts, expected);
        // Long enough for the groups to be idle. Some are led by the host that stops.
        sleep(Duration::from_secs(2));
        hosts[stopped] = None;
        expected += 2;
        write(&hosts, expected);
        let host = open_at(stopped);
        let groups = groups(&host);
        hosts[stopped] = Some((host, groups));
    }
}

/// The first members of a group are those of the cluster at that time.
#[test]
fn groups_follow_the_members_of_the_cluster() {
    let (sockets, addresses) = sockets(4);
    let directories = [(); 4].map(|()| TempDir::new().unwrap());
    let host = |at: usize| open(directories[at].path(), &sockets[at], &addresses[..3]);
    let first: Vec<_> = (0..3).map(host).collect();
    let old: Vec<_> = first
        .iter()
        .map(|it| it.group_blocking(2, Counter::default()).unwrap())
        .collect();
    old[0].write_blocking("x").unwrap();

    let new = host(3);
    let change = first[0].replace_member(addresses[2].clone(), addresses[3].clone());
    // The new host opens the group while it joins.
    let joined = std::thread::scope(|scope| {
        let group = scope.spawn(|| new.group_blocking(2, Counter::default()).unwrap());
        pollster::block_on(change).unwrap();
        group.join().unwrap()
    });
    let names = |status: almadia_host::Status| status.members.into_keys().collect::<Vec<_>>();
    let mut expected = [&addresses[0], &addresses[1], &addresses[3]].map(String::clone);
    expected.sort();
    wait_until(|| names(joined.status()) == expected);
    // A caller whose first call was interrupted learns that the change is complete.
    let again = first[0].replace_member(addresses[2].clone(), addresses[3].clone());
    assert_eq!(pollster::block_on(again), Ok(()));
    assert_eq!(joined.write_blocking("x"), Ok(2));

    let later: Vec<_> = [&first[0], &first[1], &new]
        .iter()
        .map(|it| it.group_blocking(3, Counter::default()).unwrap())
        .collect();
    assert_eq!(later[2].write_blocking("x"), Ok(1));
    assert_eq!(names(later[0].status()), expected);
}

#[test]
fn groups_survive_a_recovery_and_a_restored_backup() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let hosts = [0, 1, 2].map(|at| open(directories[at].path(), &sockets[at], &addresses));
    let groups = hosts.each_ref().map(|host| {
        let group = host.group_blocking(2, Counter::default());
        group.unwrap()
    });
    assert_eq!(groups[2].write_blocking("xx"), Ok(2));
    drop((hosts, groups));

    let host = || builder(directories[2].path(), &sockets[2], &addresses);
    host().recover(&addresses[..2], Counter::default()).unwrap();
    let survivor = host().open(Counter::default()).unwrap();
    let group = survivor.group_blocking(2, Counter::default()).unwrap();
    assert_eq!(group.write_blocking("x"), Ok(3));
    // A host with an empty directory joins all groups.
    let directory = TempDir::new().unwrap();
    let joined = open(directory.path(), &sockets[1], &addresses);
    let joined = joined.group_blocking(2, Counter::default()).unwrap();
    let read = joined.read_blocking(|it| it.0);
    assert_eq!(read, Ok(3), "{:?}", joined.status());

    let (first, second) = (directory.path().join("1"), directory.path().join("2"));
    survivor.backup_only_this_group(&first).unwrap();
    group.backup(&second).unwrap();
    let directory = TempDir::new().unwrap();
    let restored = almadia_host::Host::builder(directory.path());
    let restored = restored.restore(&first, Counter::default()).unwrap();
    let restore = || pollster::block_on(restored.restore_group(2, &second, Counter::default()));
    assert_eq!(restore().unwrap().write_blocking("x"), Ok(4));
    assert!(matches!(restore(), Err(OpenError::GroupInUse(2))));
}

/// Changes of the members wait for all listed groups.
#[test]
fn a_recovery_drops_a_group_without_entries() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let hosts = [0, 1, 2].map(|at| open(directories[at].path(), &sockets[at], &addresses));
    let group = hosts[2].group_blocking(2, Counter::default()).unwrap();
    hosts[2].write_blocking("x").unwrap();
    drop((hosts, group));

    let host = || builder(directories[2].path(), &sockets[2], &addresses);
    let groups = host().recover(&addresses[..2], Counter::default()).unwrap();
    assert_eq!((groups[1].id, groups[1].last_entry), (2, 0));
    let survivor = host().open(Counter::default()).unwrap();
    assert_eq!(survivor.groups(), [0; 0]);
    let group = survivor.group_blocking(2, Counter::default()).unwrap();
    assert_eq!(group.write_blocking("x"), Ok(1));
}

/// Two hosts of five are left. Each of them has a write that the other one lacks.
#[test]
fn a_recovery_takes_the_latest_log_of_each_group() {
    let (sockets, addresses) = sockets(5);
    let directories = [(); 5].map(|()| TempDir::new().unwrap());
    let start = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    let with_group = |at| {
        let host = start(at);
        let group = host.group_blocking(2, Counter::default()).unwrap();
        (host, group)
    };
    let hosts = [0, 1, 2, 3, 4].map(start);
    let groups = hosts.each_ref().map(|host| {
        let group = host.group_blocking(2, Counter::default());
        group.unwrap()
    });
    assert_eq!(groups[0].write_blocking("x"), Ok(1));
    let [(first, lacks), (second, has), rest @ ..] = {
        let mut pairs = hosts.into_iter().zip(groups);
        std::array::from_fn::<_, 5, _>(|_| pairs.next().unwrap())
    };
    drop((first, lacks));
    assert_eq!(has.write_blocking("xx"), Ok(3));
    drop((second, has));
    // It does not open the other group, so it receives nothing of it.
    let first = start(0);
    assert_eq!(first.write_blocking("xxxx"), Ok(4));
    drop((first, rest));

    let second = with_group(1);
    let host = || builder(directories[0].path(), &sockets[0], &addresses);
    host().recover(&addresses[2..], Counter::default()).unwrap();
    drop(second);
    let (host, group) = with_group(0);
    assert_eq!(host.write_blocking("x"), Ok(5));
    assert_eq!(group.write_blocking("x"), Ok(4));
}

#[test]
fn a_group_is_open_once() {
    let directory = TempDir::new().unwrap();
    let host = almadia_host::Host::builder(directory.path());
    let host = host.open(Counter::default()).unwrap();
    let error = |id| host.group_blocking(id, Counter::default()).unwrap_err();
    assert!(matches!(error(0), OpenError::GroupId));
    assert!(matches!(error(1), OpenError::GroupInUse(1)));
    let group = host.group_blocking(2, Counter::default()).unwrap();
    assert!(matches!(error(2), OpenError::GroupInUse(2)));
    drop(group);
    assert!(matches!(error(2), OpenError::GroupInUse(2)));
}

/// A group can begin with a state that only some of the hosts have.
#[test]
fn a_group_begins_with_the_state_of_another_one() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let host = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    let hosts = [0, 1, 2].map(host);
    hosts[0].write_blocking("x").unwrap();
    let derive = |at: usize, counter, has_state| {
        let group = hosts[at].derived_group(7, Counter(counter), has_state);
        pollster::block_on(group).unwrap()
    };
    // Two hosts without the state are a majority, but none of them may lead.
    let second = derive(1, 0, false);
    let third = derive(2, 0, false);
    sleep(Duration::from_secs(3));
    assert_eq!(second.status().leader, None);
    let first = derive(0, 5, true);
    assert_eq!(second.write_blocking("x"), Ok(6));
    for group in [first, second, third] {
        assert_eq!(group.read_blocking(|it| it.0), Ok(6));
        assert_eq!(group.groups(), [7]);
    }
    assert_eq!(hosts[0].groups(), [7]);
    assert_eq!(hosts[0].read_blocking(|it| it.0), Ok(1));
}

#[test]
fn leadership_is_handed_over() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let host = |at: usize| open(directories[at].path(), &sockets[at], &addresses);
    let hosts = [0, 1, 2].map(host);
    hosts[0].write_blocking("x").unwrap();
    let leader = || hosts.iter().position(|host| host.status().is_leader);
    // The leader, the next leader or another host can receive the request.
    for asked in 0..3 {
        // An idle leader hears the others only from time to time.
        wait_until(|| hosts.iter().all(|host| host.status().is_idle));
        let old = leader().unwrap();
        let next = (old + 1) % 3;
        let transfer = hosts[(old + asked) % 3].transfer_leader(&*addresses[next]);
        pollster::block_on(transfer).unwrap();
        wait_until(|| leader() == Some(next));
    }
    wait_until(|| hosts[1].status().leader.is_some());
    let to_nobody = pollster::block_on(hosts[0].transfer_leader("nobody"));
    assert_eq!(to_nobody, Err(WriteError::NoSuchMember));
    pollster::block_on(hosts[1].hand_over());
    wait_until(|| hosts[0].status().is_leader || hosts[2].status().is_leader);
    let replicas = hosts[0].status().replicas;
    assert_eq!(replicas.len(), 3);
    assert!(replicas.values().all(|it| it.is_voter));
    wait_until(|| {
        let replicas = hosts[0].status().replicas;
        replicas.values().all(|it| it.is_reachable)
    });
}

/// Another program has replicated the state, and this one continues.
#[test]
fn hosts_begin_with_a_state_that_all_of_them_have() {
    let (sockets, addresses) = sockets(3);
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let members = [1, 2, 3].map(|id| FirstMember {
        replica: id,
        name: id.to_string(),
        address: addresses[id as usize - 1].clone(),
    });
    let found = |at: usize, counter| {
        let host = builder(directories[at].path(), &sockets[at], &addresses);
        let host = host.name((at + 1).to_string());
        host.found(77, at as u64 + 1, &members, Counter(counter))
            .unwrap()
    };
    let hosts = [0, 1, 2].map(|at| found(at, 20));
    assert_eq!(hosts[1].write_blocking("x"), Ok(21));
    for host in &hosts {
        assert_eq!(host.read_blocking(|it| it.0), Ok(21));
    }
    let finder = builder(directories[0].path(), &sockets[0], &addresses);
    let find = |replica: u64, at: usize| {
        let known = [(replica, addresses[at].clone())].into();
        finder.find_cluster(&known).unwrap()
    };
    assert_eq!(find(1, 0), Some(77));
    // This is another cluster.
    assert_eq!(find(1, 1), None);
    assert_eq!(find(4, 0), None);
    drop(hosts);
    // From now on, the state comes from the directory.
    let hosts = [0, 1, 2].map(|at| found(at, 0));
    assert_eq!(hosts[2].write_blocking("x"), Ok(22));
}

/// Founds a cluster whose members have these ids, and the names "0" to "2".
fn found_with_ids(ids: [u64; 3], directories: &[TempDir; 3]) -> [Replicated<Counter>; 3] {
    let (sockets, addresses) = sockets(3);
    let members = [0, 1, 2].map(|at| FirstMember {
        replica: ids[at],
        name: at.to_string(),
        address: addresses[at].clone(),
    });
    let hosts = [0, 1, 2].map(|at| {
        let host = builder(directories[at].path(), &sockets[at], &addresses);
        let host = host.name(at.to_string()).on_divergence(Divergence::Report);
        host.found(77, ids[at], &members, Counter(0)).unwrap()
    });
    assert_eq!(hosts[0].write_blocking("x"), Ok(1));
    hosts
}

/// Only in a placed group do the low 54 bits of an id name its host.
#[test]
fn members_whose_ids_have_equal_low_bits_are_compared() {
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let hosts = found_with_ids([1, 1 + (1 << 54), 1 + (1 << 60)], &directories);
    wait_until(|| block_on(hosts[0].verify()).is_ok_and(|it| it.is_confirmed()));
}

#[test]
fn a_member_with_the_highest_id_recovers_its_cluster() {
    let directories = [(); 3].map(|()| TempDir::new().unwrap());
    let [survivor, second, third] = found_with_ids([u64::MAX, 1, 2], &directories);
    drop((second, third));
    let admin = survivor.admin();
    wait_until(|| {
        let plan = block_on(admin.plan_recovery(["1", "2"]));
        plan.is_ok_and(|it| block_on(admin.apply_recovery(it)).is_ok())
    });
    let survivor = survivor.with_timeout(TIMEOUT);
    assert_eq!(survivor.write_blocking("x"), Ok(2));
}
