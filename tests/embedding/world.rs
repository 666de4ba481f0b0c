//! A cluster whose messages can take time or get lost, and an observer that records events.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use almadia::{
    ConfigBuilder, Event, MemStorage, Message, NodeId, Observer, RawNode, RoleKind, Term,
};

use crate::common::nodes::{self, Node, Output};

/// Nodes that exchange messages.
pub(crate) struct World {
    pub(crate) nodes: Vec<Node>,
    /// How many ticks a message takes.
    pub(crate) delay: u32,
    now: u32,
    flying: Vec<(u32, Message)>,
}

impl World {
    pub(crate) fn new(nodes: impl IntoIterator<Item = Node>) -> Self {
        Self {
            nodes: nodes.into_iter().collect(),
            delay: 0,
            now: 0,
            flying: Vec::new(),
        }
    }

    pub(crate) fn node(&mut self, number: u64) -> &mut Node {
        let found = self.nodes.iter_mut().find(|it| it.id().get() == number);
        found.expect("there is such a node")
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        let leaders = self.nodes.iter().filter(|it| it.role() == RoleKind::Leader);
        leaders.max_by_key(|it| it.current_term()).map(RawNode::id)
    }

    /// Lets messages travel until none are left that arrive in this tick. Those for which `arrives`
    /// returns false are lost.
    pub(crate) fn deliver(&mut self, arrives: impl Fn(&Message) -> bool) -> Output {
        let mut output = Output::default();
        for _ in 0..100 {
            for node in &mut self.nodes {
                let mut made = nodes::settle(node);
                output.applied.append(&mut made.applied);
                let sent = made.messages.drain(..).filter(&arrives);
                self.flying
                    .extend(sent.map(|message| (self.now + self.delay, message)));
            }
            let now = self.now;
            let (due, later) = self.flying.drain(..).partition(|(at, _)| *at <= now);
            self.flying = later;
            let due: Vec<(u32, Message)> = due;
            if due.is_empty() {
                return output;
            }
            for (_, message) in due {
                if let Some(node) = self.nodes.iter_mut().find(|it| it.id() == message.to) {
                    // A refused message changes nothing, and is lost.
                    drop(node.step(message));
                }
            }
        }
        panic!("the nodes never stop sending");
    }

    /// Lets time pass for all nodes. Returns the terms in which there was a leader.
    pub(crate) fn ticks(
        &mut self,
        count: u32,
        arrives: impl Fn(&Message) -> bool,
    ) -> BTreeSet<Term> {
        let mut terms = BTreeSet::new();
        for _ in 0..count {
            self.now += 1;
            self.nodes.iter_mut().for_each(|node| node.tick().unwrap());
            self.deliver(&arrives);
            let leaders = self.nodes.iter().filter(|it| it.role() == RoleKind::Leader);
            terms.extend(leaders.map(RawNode::current_term));
        }
        terms
    }
}

/// Records every event, as it is printed.
#[derive(Default)]
pub(crate) struct Records(Mutex<Vec<String>>);

impl Records {
    /// The recorded events that begin with this name.
    pub(crate) fn of(&self, name: &str) -> Vec<String> {
        let records = self.0.lock().unwrap();
        let found = records.iter().filter(|record| record.starts_with(name));
        found.cloned().collect()
    }
}

impl Observer for Records {
    fn on_event(&self, _: NodeId, event: &Event<'_>) {
        self.0.lock().unwrap().push(format!("{event:?}"));
    }
}

/// A node whose events are recorded.
pub(crate) fn observed(settings: ConfigBuilder, storage: MemStorage) -> (Node, Arc<Records>) {
    let records = Arc::new(Records::default());
    let node = RawNode::with_observer(
        nodes::config_for(settings, &storage),
        storage,
        records.clone(),
    );
    (node.unwrap(), records)
}
