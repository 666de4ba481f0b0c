//! The checks that everything heals when the faults end.

use almadia_host::host_engine::{CheckKind, ServiceSchedule};
use almadia_host::{Notice, Problem, Status};

use super::{View, running_replicas};
use crate::service::cluster::Handle;
use crate::service::code::{Code, Observed, Sort};
use crate::service::history::ADVICE;
use crate::service::units::{BACKGROUND_CALL, FIRST, MILLISECOND, SECOND, name};

/// The default of `max_clock_offset`, and the error that the drift of the clocks adds to the
/// estimates of a leader, in milliseconds.
pub(crate) const MAX_OFFSET: u64 = 1000 + 1000;

/// Returns something that has not healed yet.
pub(crate) fn find_unhealed(view: View<'_, '_>) -> Option<String> {
    let (cluster, operator) = (view.cluster, view.operator);
    let mut calls = cluster
        .running()
        .flat_map(|(at, it)| it.calls.iter().map(move |it| (at, it)))
        .filter(|it| it.1.what.0 != BACKGROUND_CALL);
    // The operator asks for reports all the time.
    if let Some((at, call)) =
        calls.find(|it| it.1.what.0 != "report" || it.1.since + SECOND < cluster.now)
    {
        return Some(format!(
            "a call never returns: {} ({}) on {}",
            call.what.0,
            call.what.1,
            name(at)
        ));
    }
    if let Some(procedure) = operator.procedure() {
        return Some(format!("the operator cannot {procedure}"));
    }
    let is_wrong = |&at: &usize| {
        operator
            .rollout
            .goal()
            .is_some_and(|it| it != cluster.machines[at].is_new)
    };
    if operator.members.iter().any(is_wrong) {
        return Some("a host keeps the wrong software".to_owned());
    }
    let statuses = operator.statuses(|at, group| view.handle(at, group));
    let Some(statuses) = statuses.filter(|it| operator.are_members_complete(it)) else {
        return Some(format!(
            "the members are not complete: {:?}, with the learners {:?}",
            operator.members, operator.learners
        ));
    };
    statuses
        .iter()
        .find_map(|&(at, group, ref status)| {
            let reason = of_group(view, at, group, status);
            let reason = reason.or_else(|| of_service(view, at, group, status));
            let reason = reason.or_else(|| (group == FIRST).then(|| of_host(view, at, status))?);
            reason.map(|it| format!("{it}: group {group} on {}", name(at)))
        })
        .or_else(|| find_unhealed_background_client(view))
}

/// Returns a watch or a subscriber that lacks the last change, or an effect that is still pending.
pub(crate) fn find_unhealed_background_client(view: View<'_, '_>) -> Option<String> {
    let (operator, placed) = (view.operator, &view.operator.placed);
    let is_doomed = |id| {
        placed
            .known
            .get(&id)
            .is_some_and(|it| placed.doomed.contains(&it.name))
    };
    let lasts = |id| operator.sort_of(id).is_some() && !is_doomed(id);
    let mut members = view
        .cluster
        .running()
        .filter(|it| operator.members.contains(&it.0));
    members.find_map(|(at, host)| {
        let (watches, injector) = (
            &host.application.background_clients.watches,
            &view.cluster.machines[at].injector,
        );
        let watches = watches.borrow();
        let late = watches.iter().find(|&(&group, last)| {
            lasts(group) && last.map(|it| it.count) != view.best_progress(group)
        });
        let late = late.map(|it| format!("a watch of group {} stays at {:?}", it.0, it.1));
        let subscribers = &host.application.background_clients.subscribers;
        let behind = subscribers.find_late(|it| view.best_progress(it).filter(|_| lasts(it)));
        let late = late.or(behind.map(|it| format!("a subscriber of group {it} lacks events")));
        let pending = injector
            .effects()
            .clone()
            .into_iter()
            .find(|&(group, count)| {
                count > 0 && lasts(group) && !is_inert(view, group) && injector.has_machine(group)
            });
        let pending = pending.map(|it| format!("an effect of group {} stays pending", it.0));
        let wrong = || {
            (!knows_leaderships(view, at, &lasts))
                .then(|| "the events of leadership are wrong".to_owned())
        };
        late.or(pending)
            .or_else(wrong)
            .map(|it| format!("{it} on {}", name(at)))
    })
}

/// Returns whether the events of a host have named exactly the groups that it leads, with their
/// terms.
fn knows_leaderships(view: View<'_, '_>, at: usize, lasts: &dyn Fn(u64) -> bool) -> bool {
    let Some((host, mut told)) = view.cluster.machines[at]
        .running
        .as_ref()
        .and_then(|it| Some((it, it.application.background_clients.database.led()?)))
    else {
        return true;
    };
    let placed = host.engine.placed_replicas(None).filter(|it| it.is_leader);
    let on_all = view.operator.group_ids().into_iter().filter_map(|group| {
        let status = view.handle(at, group)?.status();
        status.is_leader.then_some((group, status.term))
    });
    let led = placed
        .map(|it| (it.group, it.hard_state.current_term.0))
        .chain(on_all);
    // Other groups count only if they have ended on this host.
    told.retain(|&group, _| lasts(group) || !view.cluster.machines[at].injector.has_machine(group));
    told == led.filter(|it| lasts(it.0)).collect()
}

fn of_group(view: View<'_, '_>, at: usize, group: u64, status: &Status) -> Option<String> {
    let count = view
        .handle(at, group)
        .and_then(|it| it.read_stale(|it| it.point.count).ok());
    let mut facts = view.cluster.history.lock();
    let order = facts.group(group);
    // Lost hosts may have applied further commands.
    let all = if order.is_recovered() {
        view.best_progress(group)
    } else {
        Some(order.len())
    };
    let has_all = count == all && status.last_applied == status.last_entry;
    (!has_all).then(|| "a replica does not catch up".to_owned())
}

fn of_service(view: View<'_, '_>, at: usize, group: u64, status: &Status) -> Option<String> {
    view.operator
        .sort_of(group)
        .filter(|&it| it == Sort::Service)?;
    let schedule = view
        .handle(at, group)?
        .read_stale(Observed::schedule)
        .ok()?;
    // Until then, each host has the first state of its own program.
    if schedule.first_state.is_some() {
        return Some("the first state is not stored".to_owned());
    }
    of_schedule(view, group, &schedule, status.version)
}

/// Returns what the timers, the keys or the version of a replica of a service still lack.
pub(super) fn of_schedule(
    view: View<'_, '_>,
    group: u64,
    schedule: &ServiceSchedule,
    version: Option<u32>,
) -> Option<String> {
    let (cluster, members) = (view.cluster, view.operator.members.iter());
    let lowest = members.map(|&it| cluster.program(it).version()).min()?;
    assert!(
        schedule.passed <= cluster.now / MILLISECOND * 1020 / 1000 + 1,
        "keys age faster than the fastest clock runs"
    );
    if schedule
        .timer
        .as_ref()
        .is_some_and(|it| it.0 < cluster.true_time() - MAX_OFFSET)
        && !is_inert(view, group)
    {
        let advice = "Its command must remove or postpone it, and `next_timer` must not put one before it that needs a higher version";
        return Some(format!("a timer stays due. {advice}"));
    }
    // The leases of a user can be long.
    let has_own_code = matches!(cluster.code, Code::Own);
    if schedule.uptime_timer.is_some() && has_own_code && !is_inert(view, group) {
        return Some("a lease does not end".to_owned());
    }
    (version != Some(lowest)).then(|| format!("the version is {version:?}, and not {lowest}"))
}

/// Returns whether a group is a copy that no operator has activated.
fn is_inert(view: View<'_, '_>, group: u64) -> bool {
    view.cluster.listings(group).any(|it| it.is_inert)
}

fn is_upgraded(view: View<'_, '_>) -> bool {
    view.operator
        .members
        .iter()
        .all(|&it| view.cluster.machines[it].is_new)
}

fn of_host(view: View<'_, '_>, at: usize, status: &Status) -> Option<String> {
    let (machine, operator) = (&view.cluster.machines[at], view.operator);
    // Until an upgrade is complete, services keep the entries that the other program needs.
    let may_keep = !is_upgraded(view)
        && status
            .notices
            .iter()
            .any(|it| matches!(it, Notice::KeepsEntries { .. }));
    let is_left = |file: &String| {
        file.ends_with(".kept") && !may_keep
            || operator
                .deleted
                .keys()
                .any(|id| file.starts_with(&format!("{id:016x}-")))
    };
    // Hosts forget the problems of connections only after some time. An alarm has reported a faulty
    // encoding already.
    let is_current = |it: &&Problem| {
        let is_old = is_of_connection(it) || matches!(it, Problem::Encoding { .. });
        !(is_old || operator.accepts(it) || may_keep && matches!(it, Problem::EntriesPileUp { .. }))
    };
    let groups = view
        .handle(at, FIRST)
        .map(Handle::groups)
        .unwrap_or_default();
    if machine.log_bytes() > status.max_log_bytes {
        Some("a log stays above its limit".to_owned())
    } else if let Some(file) = machine.file_names().into_iter().find(is_left) {
        Some(format!("the file {file} stays"))
    } else if let Some(problem) = status.problems.iter().find(is_current) {
        Some(format!("a problem stays: {problem}"))
    } else if !groups.iter().eq(operator.groups.keys()) {
        Some(format!("the host lists the groups {groups:?}"))
    } else {
        status
            .pending_changes
            .first()
            .map(|it| format!("a change stays: {it:?}"))
    }
}

const fn is_of_connection(problem: &Problem) -> bool {
    matches!(
        problem,
        Problem::Transfer { .. }
            | Problem::Tls { .. }
            | Problem::Dns { .. }
            | Problem::Refused { .. }
    )
}

/// Returns a problem of a connection that a member has not forgotten yet.
pub(crate) fn remembered_problem(view: View<'_, '_>) -> Option<String> {
    view.operator.members.iter().find_map(|&at| {
        let problems = view.handle(at, FIRST)?.status().problems;
        let problem = problems.into_iter().find(is_of_connection)?;
        Some(format!("{} reports: {problem}", name(at)))
    })
}

/// Checks that all members of a healed cluster have equal states.
pub(crate) fn check_states(view: View<'_, '_>, group: u64) {
    let cluster = view.cluster;
    let mut handles = view
        .operator
        .members
        .iter()
        .filter_map(|&at| Some((at, view.handle(at, group)?)));
    let Some((first, own)) = handles.next() else {
        return;
    };
    let can_save = own.read_stale(|it| it.content().map(drop).map_err(|it| it.to_string()));
    assert_eq!(
        can_save,
        Ok(Ok(())),
        "the state machine must be able to create a snapshot"
    );
    let compare = |own: &Observed, other: &Observed| {
        let typed = cluster.program(first).are_equal(own.state(), other.state());
        own.point == other.point
            && typed.unwrap_or_else(|| {
                // The comparison expects the state of the new program first.
                let both = if own.is_old {
                    [other, own]
                } else {
                    [own, other]
                };
                let [own, other] = both.map(|it| it.content().unwrap_or_default());
                cluster
                    .history
                    .lock()
                    .is_same(group, CheckKind::States, &own, &other)
            })
    };
    for (_, other) in handles {
        assert!(
            own.read_stale(|own| other.read_stale(|other| compare(own, other))) == Ok(Ok(true)),
            "two hosts have applied the same commands, but their snapshots differ. {ADVICE}{}",
            cluster.history.lock().last_commands(group, u64::MAX)
        );
    }
}

/// Describes all hosts for the report of a failed run. It begins with a fault of a state machine,
/// which is the likely cause of the rest.
pub(crate) fn describe(view: View<'_, '_>) -> String {
    let (mut lines, mut cause) = (Vec::new(), None);
    let groups = [
        view.operator.group_ids(),
        view.operator.deleted.keys().copied().collect(),
    ]
    .concat();
    for (at, host) in view.cluster.running() {
        let catalog = host.engine.describe_catalog();
        lines.extend(catalog.map(|it| format!("{} catalog: {it}", name(at))));
        for (group, it) in groups
            .iter()
            .filter_map(|&group| Some((group, view.handle(at, group)?.status())))
        {
            let replicas = it.replicas.iter().map(|(id, it)| {
                format!(
                    "{} {id} voter {} at {:?}",
                    it.name, it.is_voter, it.last_entry
                )
            });
            lines.push(format!(
                "{} group {group}: {}, term {}, leader {:?} {:?}, {} entries to {}, committed {}, applied {}, replicas {:?}",
                name(at), it.state, it.term, it.leader, it.no_leader, it.log_entries, it.last_entry, it.committed, it.last_applied,
                replicas.collect::<Vec<_>>(),
            ));
            if group == FIRST {
                let disk = &view.cluster.machines[at].disk;
                lines.push(format!(
                    "  wanted {:?}, {:?}, {:?}, {:?}, {disk:?}",
                    it.wanted_members, it.pending_changes, it.problems, it.transfers
                ));
                cause = cause.or(it
                    .problems
                    .into_iter()
                    .find(|it| matches!(it, Problem::Machine { .. } | Problem::Timer { .. })));
            }
        }
    }
    let replicas = running_replicas(view.cluster, None).into_iter().take(100);
    lines.extend(replicas.map(|(at, it)| format!("{} {it:?}", name(at))));
    lines.extend(
        view.operator
            .placed
            .report
            .as_ref()
            .map(|it| it.0.to_string()),
    );
    format!(
        "{}\n{}",
        cause.map(|it| format!(", and {it}")).unwrap_or_default(),
        lines.join("\n")
    )
}
