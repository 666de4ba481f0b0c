//! Groups with a witness continue in the same situations as other groups, apart from the loss of
//! the only copy.

use super::*;

/// Node 2 restarts with uncommitted entries on several pages. The leader 1 does not return.
fn restart_with_a_log_that_reads_in_the_background(witnesses: &[u64]) -> Group {
    let mut group = Group::new(&[1, 2, 3], &[], witnesses);
    for _ in 0..10 {
        group.write(1, "x");
    }
    group.deliver(|it| it.to == id(2));
    group.node(2).storage_mut().page_entries = Some(4);
    group.restart(2).unwrap();
    group
}

#[test]
fn a_data_node_and_a_witness_commit_although_the_log_reads_in_the_background() {
    assert_eq!(
        restart_with_a_log_that_reads_in_the_background(&[3]).commits(&[2, 3], "y"),
        Ok(())
    );
}

#[test]
fn two_data_nodes_commit_although_the_log_reads_in_the_background() {
    assert_eq!(
        restart_with_a_log_that_reads_in_the_background(&[]).commits(&[2, 3], "y"),
        Ok(())
    );
}

/// Group commit keeps each committed entry on both data nodes. Node 2 is away for a while, and then
/// node 1 is lost. The operator disables group commit.
fn loss_of_a_zone_with_group_commit(has_proposal: bool) -> Group {
    let mut group = Group::new(&[1, 2, 3], &[], &[3]);
    for n in [1, 2] {
        (1..=3).for_each(|it| {
            group
                .node(n)
                .assign_commit_group(id(it), NonZeroU64::new(it))
        });
        group.node(n).set_group_commit(true);
    }
    if has_proposal {
        group.write(1, "x");
    }
    group.run(&[1, 3], 30);
    assert_eq!(group.node(1).commit_index(), group.node(2).last_log().index);
    assert!(!group.node(1).basic_status().single_copy);
    group.node(2).set_group_commit(false);
    group
}

#[test]
fn an_entry_that_group_commit_has_held_back_does_not_block_the_other_data_node() {
    assert_eq!(
        loss_of_a_zone_with_group_commit(true).commits(&[2, 3], "y"),
        Ok(())
    );
}

#[test]
fn loss_of_a_zone_without_a_waiting_entry() {
    assert_eq!(
        loss_of_a_zone_with_group_commit(false).commits(&[2, 3], "y"),
        Ok(())
    );
}

/// Node 3 joins, and stops between storing and restoring its snapshot. Its program keeps the
/// membership with the state, so the node starts without one. Returns how many entries it then
/// fails to apply.
fn stop_before_the_first_snapshot_is_restored(witnesses: &[u64]) -> u64 {
    let mut group = Group::new(&[1, 2], &[], witnesses);
    group.start(3, MemStorage::new());
    group.machine(3).fails_to_restore = true;
    group.change(1, add(3));
    group.run(&[1, 2, 3], 5);
    assert!(group.node(3).halted().is_some());
    group
        .node(3)
        .storage_mut()
        .log
        .set_first_members(ConfState::default());
    group.restart(3).unwrap();
    group.commits(&[1, 2, 3], "x").unwrap();
    group.change(1, MembershipChange::of([MemberChange::AddLearner(id(4))]));
    group.commits(&[1, 2, 3], "y").unwrap();
    group.node(1).commit_index().0 - group.node(3).last_applied().0
}

#[test]
fn a_witness_applies_again_after_a_stop_during_its_first_snapshot() {
    assert_eq!(stop_before_the_first_snapshot_is_restored(&[3]), 0);
}

#[test]
fn a_data_node_applies_again_after_a_stop_during_its_first_snapshot() {
    assert_eq!(stop_before_the_first_snapshot_is_restored(&[]), 0);
}

#[test]
fn one_data_node_fails_and_then_the_other() {
    for (first, second, writes, continues) in [
        (2, 1, false, true),
        (2, 1, true, false),
        (1, 2, false, false),
        (1, 2, true, false),
    ] {
        let mut group = Group::new(&[1, 2, 3], &[], &[3]);
        group.commits(&[1, 2, 3], "a").unwrap();
        let mut is_proposed = false;
        while writes && group.machine(second).text != "ab" {
            is_proposed = is_proposed || group.node(second).propose("", "b").is_ok();
            group.run(&[second, 3], 1);
        }
        group.run(&[second, 3], 40);
        assert_eq!(group.node(second).basic_status().single_copy, !continues);
        group.restart(first).unwrap();
        let result = group.commits(&[first, 3], "c");
        assert_eq!(result.is_ok(), continues);
        group.restart(second).unwrap();
        group.commits(&[1, 2, 3], "d").unwrap();
        assert_eq!(group.machine(first).text.contains('b'), writes);
    }
}

#[test]
fn one_data_voter_beside_a_witness_has_a_single_copy() {
    let mut group = Group::new(&[1, 3], &[], &[3]);
    assert!(group.node(1).basic_status().single_copy);
}
