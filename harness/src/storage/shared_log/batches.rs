//! The batches that the suite writes to a shared log: named cases, and random ones.

use std::num::NonZeroU64;

use almadia::multi::{Change, GroupId, Phase, Record};
use almadia::{
    Bytes, ConfState, Entry, HardState, LogId, LogIndex, NodeId, Payload, Snapshot, Term,
};

use super::model::{Group, Model};
use crate::dice::Dice;

pub(super) type Changes = Vec<(GroupId, Change)>;

/// The lowest and the highest id, neighbours, and ids that differ only in their high bits.
pub(super) const GROUPS: [GroupId; 7] = [
    GroupId(0),
    GroupId(1),
    GroupId(2),
    GroupId(257),
    GroupId(1 << 32 | 1),
    GroupId(1 << 63 | 1),
    GroupId(u64::MAX),
];

fn node(number: u64) -> NodeId {
    NodeId::from(NonZeroU64::MIN.saturating_add(number))
}

fn append(group: GroupId, term: u64, first: u64, count: u64) -> Change {
    let entry = |index: u64| Entry {
        id: LogId::new(term, index),
        payload: Payload::Data(
            format!("{group}/{term}/{index}")
                .repeat(index as usize % 4)
                .into(),
        ),
        context: Bytes::from(vec![7; index as usize % 3]),
    };
    Change::Append((first..first + count).map(entry).collect())
}

fn vote(term: u64, commit: u64) -> Change {
    Change::HardState(HardState {
        current_term: Term(term),
        voted_for: (term % 3 > 0).then(|| node(term)),
        commit_index: LogIndex(commit),
    })
}

fn record(id: u64, phase: Phase) -> Change {
    Change::Record(Record {
        id: node(id),
        phase,
    })
}

fn restoring(last_included: LogId) -> Phase {
    Phase::Restoring(Box::new(Snapshot {
        last_included,
        conf_state: ConfState::of_voters([node(0), node(1 << 40)]),
        data: Bytes::from_static(b"a checkpoint"),
    }))
}

/// Returns the batches of one group, after one that gives all groups data that must not change.
fn case(group: GroupId, batches: Vec<Vec<Change>>) -> Vec<Changes> {
    let begun = |it| {
        [append(it, 1, 1, 5), vote(1, 2), record(0, Phase::Running)].map(|change| (it, change))
    };
    let of_group = |changes: Vec<Change>| changes.into_iter().map(|it| (group, it)).collect();
    let mut all = vec![GROUPS.into_iter().flat_map(begun).collect()];
    all.extend(batches.into_iter().map(of_group));
    all
}

/// Returns the named cases.
pub(super) fn cases() -> Vec<(&'static str, Vec<Changes>)> {
    let [zero, one, ..] = GROUPS;
    let begin = |term, index| Change::BeginAfter(LogId::new(term, index));
    let compact = |index| vec![vote(1, index), Change::Compact(LogId::new(1, index))];
    let cleared = |group| {
        case(
            group,
            vec![
                compact(3),
                vec![Change::Clear],
                vec![append(group, 2, 1, 2)],
            ],
        )
    };
    let phases = [Phase::Empty, restoring(LogId::new(1, 2)), Phase::Running];
    let tombstone = vec![Change::Clear, record(0, Phase::Removed)];
    let in_order = vec![
        append(one, 1, 6, 3),
        begin(2, 7),
        append(one, 2, 8, 3),
        append(one, 3, 9, 1),
        vote(2, 7),
        vote(3, 8),
    ];
    vec![
        ("an_empty_log", Vec::new()),
        ("groups_are_separate", case(one, Vec::new())),
        ("an_empty_batch", case(one, vec![Vec::new()])),
        (
            "append_continues",
            case(one, vec![vec![append(one, 1, 6, 2)]]),
        ),
        (
            "append_replaces",
            case(one, vec![vec![append(one, 2, 3, 1)]]),
        ),
        (
            "hard_state_is_replaced",
            case(one, vec![vec![vote(2, 2)], vec![vote(3, 4)]]),
        ),
        (
            "begin_after_the_end",
            case(one, vec![vec![begin(2, 9)], vec![append(one, 2, 10, 1)]]),
        ),
        (
            "begin_before_the_end",
            case(one, vec![vec![begin(2, 3)], vec![append(one, 2, 4, 1)]]),
        ),
        (
            "compact",
            case(
                one,
                vec![compact(3), compact(5), vec![append(one, 1, 6, 1)]],
            ),
        ),
        (
            "the_last_record_counts",
            case(one, phases.map(|it| vec![record(1 << 40, it)]).into()),
        ),
        ("clear", cleared(one)),
        ("clear_group_zero", cleared(zero)),
        (
            "a_tombstone",
            case(one, vec![tombstone, vec![record(1 << 30, Phase::Empty)]]),
        ),
        ("changes_keep_their_order", case(one, vec![in_order])),
    ]
}

/// Returns a batch that adds an entry to each group.
pub(super) fn append_everywhere(model: &Model) -> Changes {
    let next = |id| {
        let group = model.group(id);
        (id, append(id, group.term().0, group.last().index.0 + 1, 1))
    };
    GROUPS.map(next).into()
}

pub(super) fn random(dice: &mut Dice, count: usize) -> Vec<Changes> {
    let mut model = Model::default();
    let mut batch = || {
        let mut changes = Vec::new();
        for _ in 0..=dice.below(6) {
            let id = GROUPS[dice.position(GROUPS.len())];
            for change in random_step(dice, id, &model.group(id)) {
                changes.push((id, change));
                changes.last().inspect(|it| model.apply(it));
            }
        }
        changes
    };
    (0..count).map(|_| batch()).collect()
}

/// Returns changes that a set could make to this group.
fn random_step(dice: &mut Dice, id: GroupId, group: &Group) -> Vec<Change> {
    let (term, last) = (group.term().0, group.last().index.0);
    let commit = group.hard_state.commit_index.0;
    let later = commit + dice.below(last - commit + 1);
    let count = 1 + dice.below(5);
    match dice.below(20) {
        0..=8 => vec![append(id, term, last + 1, count)],
        9..=11 => vec![
            append(id, term + 1, later + 1, count),
            vote(term + 1, commit),
        ],
        12..=14 => vec![vote(term + dice.below(2), later)],
        15 | 16 => match group.entries.iter().find(|it| it.id.index.0 == later) {
            Some(entry) => vec![vote(term, later), Change::Compact(entry.id)],
            None => vec![record(count, Phase::Running)],
        },
        17 | 18 => {
            let last = LogId::new(term + 1, later + count);
            let record = record(count, restoring(last));
            vec![
                Change::BeginAfter(last),
                record,
                vote(term + 1, last.index.0),
            ]
        }
        _ => vec![Change::Clear, record(count, Phase::Removed)],
    }
}

pub(super) fn describe(changes: &[(GroupId, Change)]) -> String {
    let describe = |(group, change): &(GroupId, Change)| match change {
        Change::Append(entries) => {
            let ids = Vec::from_iter(entries.iter().map(|it| (it.id.term.0, it.id.index.0)));
            format!("{group}: Append({ids:?})")
        }
        Change::HardState(_)
        | Change::BeginAfter(_)
        | Change::Compact(_)
        | Change::Record(_)
        | Change::Clear => format!("{group}: {change:?}"),
    };
    let changes = Vec::from_iter(changes.iter().map(describe));
    format!("write [{}]", changes.join(", "))
}
