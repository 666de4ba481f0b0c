//! The prepared scenarios of the demo.
//!
//! Owns the actions of each scenario, and the conditions that start them. The reactions of the
//! nodes are not prepared, because the demo runs real nodes.

use serde::Deserialize;

/// A prepared scenario, which the user can select on the page.
#[derive(Debug)]
pub(super) struct Scenario {
    /// The title of the scenario.
    pub(super) title: &'static str,
    /// The text that explains to the user what the scenario shows.
    pub(super) text: &'static str,
    /// The number of voters at the start. The other nodes of the demo are not members yet.
    pub(super) voters: u64,
    /// Whether pre-vote and check-quorum are enabled. They are disabled in scenarios from the Raft
    /// paper, which describes nodes without them.
    pub(super) has_checks: bool,
    /// The function that returns the steps of the scenario, in order.
    pub(super) steps: fn() -> Vec<Step>,
}

/// The condition for the next step of a scenario. Each `usize` is the index of a node in
/// `World::places`.
#[derive(Clone, Copy, Debug)]
pub(super) enum When {
    /// The given simulated time has passed since the last step.
    After(u32),
    /// The given node is the leader.
    Leads(usize),
    /// The log of the given node has at least the given number of entries.
    Has(usize, u64),
}

/// One step of a scenario. When the condition is true, the page shows the text, and the actions are
/// carried out.
#[derive(Clone, Debug)]
pub(super) struct Step {
    pub(super) when: When,
    pub(super) text: &'static str,
    pub(super) actions: Vec<Action>,
}

impl Step {
    fn new(when: When, text: &'static str, actions: impl Into<Vec<Action>>) -> Self {
        let actions = actions.into();
        Self {
            when,
            text,
            actions,
        }
    }
}

fn stop(place: usize) -> Action {
    Action::Stop { place }
}

fn start(place: usize) -> Action {
    Action::Start { place }
}

fn campaign(place: usize) -> Action {
    Action::Campaign { place }
}

fn propose(value: &str) -> Action {
    let value = value.to_owned();
    Action::Propose { value }
}

fn side(side: u8, places: &[usize]) -> Vec<Action> {
    let places = places.iter();
    places.map(|&place| Action::Move { place, side }).collect()
}

fn free() -> Vec<Step> {
    Vec::new()
}

fn split_vote() -> Vec<Step> {
    vec![
        Step::new(When::After(10), "node 3 stops", [stop(2)]),
        Step::new(
            When::After(10),
            "nodes 2 and 4 request votes at the same time; each has two votes, but needs three",
            [campaign(1), campaign(3)],
        ),
    ]
}

fn figure_8() -> Vec<Step> {
    let cut_off = |places: &[usize], more: &[Action]| [side(1, places), more.to_vec()].concat();
    vec![
        Step::new(When::After(10), "", [campaign(0)]),
        Step::new(When::Has(4, 1), "", []),
        Step::new(
            When::After(60),
            "(a) node 1 is the leader and writes the value x; only node 2 receives it",
            cut_off(&[2, 3, 4], &[propose("x")]),
        ),
        Step::new(
            When::Has(1, 2),
            "(b) node 1 stops; nodes 3, 4 and 5 can elect node 5, because they do not have x",
            [stop(0)],
        ),
        Step::new(When::After(20), "", [campaign(4)]),
        Step::new(
            When::Leads(4),
            "node 5 writes y at the same index of the log, and stops before another node receives it",
            [side(2, &[4]), vec![propose("y")]].concat(),
        ),
        Step::new(When::After(5), "", [stop(4)]),
        Step::new(
            When::After(5),
            "(c) node 1 leads again and copies x to a majority; x is still not committed, because it is from an earlier term",
            [side(0, &[2, 3, 4]), vec![start(0)]].concat(),
        ),
        // Node 1 campaigns twice. The first campaign fails, because two nodes have already voted
        // for node 5 in that term.
        Step::new(When::After(20), "", [campaign(0)]),
        Step::new(When::After(50), "", [campaign(0)]),
        Step::new(
            When::Leads(0),
            "x is committed together with the first entry of the new term; from now on, node 5 cannot win an election with y",
            [],
        ),
        Step::new(
            When::After(150),
            "(e) node 5 starts, and removes y from its log",
            [start(4)],
        ),
    ]
}

fn partition() -> Vec<Step> {
    vec![
        Step::new(When::After(10), "", [campaign(0)]),
        Step::new(When::Leads(0), "", []),
        Step::new(When::After(80), "", [propose("a")]),
        Step::new(
            When::After(80),
            "nodes 1 and 2 are cut off from the others",
            side(1, &[0, 1]),
        ),
        Step::new(
            When::After(20),
            "node 1 still accepts a value, but cannot commit it with two of five nodes",
            [propose("b")],
        ),
        Step::new(
            When::After(500),
            "the network works again, and node 1 removes the value that has no majority",
            side(0, &[0, 1]),
        ),
    ]
}

fn joint_change() -> Vec<Step> {
    let (add, remove) = (vec![4, 5], vec![1, 2]);
    vec![
        Step::new(When::After(10), "", [campaign(0)]),
        Step::new(When::Leads(0), "", []),
        Step::new(When::After(60), "", [propose("a")]),
        Step::new(
            When::After(80),
            "nodes 4 and 5 replace nodes 1 and 2; during this change, every decision needs a majority of the old members and a \
             majority of the new members",
            [Action::Members { add, remove }],
        ),
    ]
}

/// All prepared scenarios. The demo starts with the first one.
pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        title: "Five nodes",
        text: "Five nodes elect a leader. Propose a value, stop the leader, or disconnect nodes, and see how the other nodes react.",
        voters: 5,
        has_checks: true,
        steps: free,
    },
    Scenario {
        title: "Split vote",
        text: "Two candidates get two votes each. Random timeouts make the next election succeed.",
        voters: 5,
        has_checks: false,
        steps: split_vote,
    },
    Scenario {
        title: "Figure 8",
        text: "The situation in Figure 8 of the Raft paper: an entry of an earlier term is on a majority of the nodes, but is still \
               not committed.",
        voters: 5,
        has_checks: false,
        steps: figure_8,
    },
    Scenario {
        title: "Partition",
        text: "The leader is on the smaller side of a broken network. The larger side elects another leader.",
        voters: 5,
        has_checks: true,
        steps: partition,
    },
    Scenario {
        title: "Joint change",
        text: "One change replaces two of three members. During the change, the nodes use a joint configuration.",
        voters: 3,
        has_checks: true,
        steps: joint_change,
    },
];

/// An action of the user or of a scenario. `place` is the index of a node in `World::places`.
#[derive(Clone, Debug, Deserialize)]
#[serde(tag = "do", rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Action {
    /// Starts a stopped node.
    Start { place: usize },
    /// Stops a node. The node keeps the data on its disk.
    Stop { place: usize },
    /// Replaces a node by a new node with an empty disk and a new id.
    Wipe { place: usize },
    /// Moves a node to one side of a network partition. Nodes can reach each other only if they are
    /// on the same side.
    Move { place: usize, side: u8 },
    /// Makes a node start an election immediately.
    Campaign { place: usize },
    /// Proposes a value on the leader.
    Propose { value: String },
    /// Adds and removes voters. Both lists contain ids of nodes, which can differ from their
    /// indexes in `World::places`.
    Members { add: Vec<u64>, remove: Vec<u64> },
}
