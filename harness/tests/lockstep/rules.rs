//! The intended differences between almadia and raft-rs 0.7.0, and how often each one has occurred.
//!
//! The comparison of the two nodes decides when a rule applies, as narrowly as possible. A rule
//! that never applies fails the test. Ids such as D8 refer to `docs/deviations.md`.

use std::fmt;
use std::ops::AddAssign;

macro_rules! rules {
    ($($(#[doc = $line:literal])+ $rule:ident = $id:literal,)*) => {
        /// An intended difference.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub(crate) enum Rule { $($rule,)* }

        /// All rules, with their ids and their explanations.
        pub(crate) const RULES: &[(Rule, &str, &str)] = &[
            $((Rule::$rule, $id, concat!($($line),+)),)*
        ];
    };
}

rules! {
    // Elections

    /// A follower forwards only the reads and transfer requests of its own application. It rejects
    /// proposals and forwarded requests with an error that names the leader. A forwarded proposal
    /// could arrive twice, and its sender would not learn the index. raft-rs forwards all of them.
    NotForwarded = "L1",
    /// A voter answers a vote request from its own leader (D8). raft-rs ignores it for an election
    /// timeout.
    LeaderCampaigns = "L2",
    /// Priorities count only if the logs are equal, and for a limited time (D7). They do not count
    /// while the voter has a leader, because it would not campaign itself. raft-rs rejects a lower
    /// priority unless the candidate has a longer log, without a time limit. So one node can block
    /// every election.
    Priority = "L3",
    /// A vote request and its rejection contain the commit index of the sender. A receiver other
    /// than a leader first commits up to it (D13), and then processes the message. raft-rs uses the
    /// index of only some of these messages, and only afterwards.
    CommitLearnt = "L4",
    /// A node answers every request of an earlier term with the current term (Raft 5.1). If it
    /// rejects a vote, the answer also contains its commit index. raft-rs does not answer outdated
    /// vote requests and outdated snapshots.
    OutdatedAnswered = "L5",
    /// A granted pre-vote counts only for the term that the node has requested. raft-rs also counts
    /// a granted pre-vote that belongs to an earlier campaign.
    GrantOfAnotherTerm = "L6",
    /// A member without a vote forgets its leader after an election timeout without a message. A
    /// learner of raft-rs continues to report the old leader.
    LeaderForgotten = "L7",
    /// `campaign` restarts the election timeout. In raft-rs, the old timeout continues, so the next
    /// tick can start a second campaign.
    CampaignClock = "L8",
    /// A later term does not restart the election timeout, as in Raft 5.2. In raft-rs, it does, so
    /// a node that cannot win could keep all others from campaigning.
    TermKeepsClock = "L9",

    // Log

    /// If an append begins before the commit index, the follower uses its later entries (D3).
    /// raft-rs ignores them, and answers with its commit index.
    BeginsBehindCommit = "L10",
    /// The acknowledgement of a snapshot contains the commit index. In raft-rs, it does not.
    SnapshotAckTellsCommit = "L11",

    // Transfers and membership changes

    /// A pre-candidate starts an election at once after TimeoutNow. raft-rs ignores the message,
    /// and the cluster waits for a timeout.
    PreCandidateTakesOver = "L12",
    /// TimeoutNow restarts the election timeout of a node without a vote, like any message from its
    /// leader. raft-rs ignores the message.
    TimeoutNowHeard = "L13",
    /// A rejected membership change returns an error. raft-rs silently proposes an empty entry.
    ChangeRefused = "L14",
    /// The leader sends its commit index before TimeoutNow. So the successor learns if the old
    /// leader has lost its vote, and does not wait for it. raft-rs sends only TimeoutNow.
    SuccessorTold = "L15",
    /// The leader steps down when it sends TimeoutNow, because its successor can now be elected
    /// even during its lease. In raft-rs, and with `lead_until_replaced`, it leads until it learns
    /// of the new term.
    StepsDownForTransfer = "L16",
    /// A transfer has its own clock. In raft-rs, it restarts the clock of the quorum check, so
    /// repeated transfers can prevent that check.
    TransferClock = "L17",
    /// An impossible transfer returns an error, and another transfer continues. In raft-rs, it can
    /// end the other transfer.
    TransferRefused = "L18",

    // Messages of a leader

    /// After each election timeout, peers are inactive until they answer, and get no snapshot.
    /// raft-rs does this only with `check_quorum`.
    ActivityForgotten = "L19",
    /// The first probe to a new member contains no entry, and asks for the leader's last entry.
    /// That of raft-rs contains this entry, and asks for the one before it.
    FirstProbe = "L20",
    /// After a probe without entries, the leader waits for the answer. raft-rs does not.
    EmptyProbeWaits = "L21",
    /// Any positive answer ends the probing. In raft-rs, it must increase the match index, so a
    /// peer with all entries can be probed until the next proposal.
    ProbeAnswered = "L22",
    /// A peer gets no entries during a snapshot. In raft-rs, this pause ends with the
    /// acknowledgement of the snapshot, and a probe follows. In almadia, it also ends when the peer
    /// acknowledges more than before, if the leader has all later entries. And it ends when the
    /// answer to a heartbeat shows that the peer has committed the snapshot's index. That helps if
    /// the acknowledgement is lost. It does not apply to a requested snapshot, because the peer may
    /// have had this index before.
    SnapshotAnswered = "L23",
    /// The leader never exceeds its limits for unacknowledged messages. At a limit, it sends an
    /// empty append after the answer to a heartbeat, which shows whether messages were lost.
    /// raft-rs forgets the oldest message, and sends more entries.
    WindowKept = "L24",
    /// An empty append always carries a new commit index, or asks which entries the peer has (L20,
    /// L24). raft-rs also sends others.
    SaysNothingNew = "L25",
    /// The leader repeats its commit index until the peer confirms it. In raft-rs, a lost one is
    /// repeated only with the next proposal or heartbeat.
    CommitRepeated = "L26",
    /// The leader sends a probe or entries as soon as it may. raft-rs sometimes waits, for example
    /// for the answer to a heartbeat. Its append can then contain a later commit index.
    AtOnce = "L27",
    /// If a peer rejects an acknowledged entry, the leader probes whether it is lost (D4). raft-rs
    /// ignores the rejection as old.
    MatchDenied = "L28",
    /// With `skip_commit_broadcast`, the leader never sends a separate message only because of a
    /// new commit index. raft-rs still sends such messages after a membership change.
    CommitNotBroadcast = "L29",
    /// After applying entries, the leader ends a joint configuration at once, even that of an
    /// earlier leader. Only a transfer delays this. A new leader of raft-rs may never end it, or
    /// may propose the end before it has applied any entry.
    JointLeft = "L30",

    // Reads

    /// A read waits for the first commit of the term. raft-rs silently drops it.
    ReadQueued = "L31",
    /// All waiting reads share one round of heartbeats, only to voters. raft-rs sends one for each
    /// read, to all members.
    ReadHeartbeats = "L32",
    /// The answer to a heartbeat confirms all earlier reads, even if an earlier answer is lost. In
    /// raft-rs, it counts only for the newest read.
    ReadConfirmed = "L33",
    /// If the leader changes, a node sends its unanswered reads to the new leader. raft-rs forgets
    /// these reads.
    ReadAskedAgain = "L34",

    // Other differences

    /// A node accepts some messages, such as forwarded reads, only from members. raft-rs accepts
    /// them from any node.
    FromStranger = "L35",
    /// A peer gets no snapshot whose membership lacks it. raft-rs sends it, although the peer
    /// cannot accept it.
    UselessSnapshot = "L36",
    /// A new leader knows no commit indexes of its peers. raft-rs keeps those from its earlier
    /// terms.
    CommitsForgotten = "L37",
    /// If the storage lacks data for a peer, the leader asks again after the answer to a heartbeat,
    /// or after a report of the application. raft-rs asks at every event.
    TriedAgain = "L38",
    /// A rejection contains a hint: the last entry that both logs can share. If the leader has
    /// compacted it, both libraries send a snapshot. raft-rs then stores the index after the hint
    /// as the next index, and almadia a lower one.
    HintBeforeLog = "L39",
    /// A node accepts the answer to a read only from its current leader. raft-rs accepts it from
    /// any node.
    LeaderAnswers = "L40",
    /// A leader accepts a transfer request with any term. raft-rs ignores an earlier term, and
    /// steps down after a later one.
    RequestOfAnyTerm = "L41",
    /// Reads with the same context stay separate. In raft-rs, the confirmation of the first one
    /// also confirms the second, which can so return an old index.
    ReadMarks = "L42",
    /// If one change removes and adds a member, the leader keeps its progress. raft-rs deletes it.
    AddedAgain = "L43",
    /// A node reports a read that it drops after too long a wait. raft-rs does not.
    ReadDropped = "L44",
    /// A removed leader hands over (D6). In raft-rs, it continues to lead, and panics on the next
    /// commit. So the comparison ends there.
    RemovedLeader = "L45",
    /// A member without a vote ignores `campaign`. A learner of raft-rs increases its term.
    CampaignRefused = "L46",
    /// In its first quorum check, a leader counts its voters as active. raft-rs needs their
    /// answers, so it steps down if a round trip takes an election timeout.
    VotesAreActivity = "L47",
    /// The leader ignores a request for a snapshot if the peer has acknowledged more since, or if a
    /// suitable snapshot is under way. raft-rs sends another one.
    OutdatedRequest = "L48",
    /// If a storage returns entries in parts, each part gets its own message. The storage of
    /// raft-rs returns all together, so the comparison ends there.
    EntriesInParts = "L49",

    // Commit indexes in votes, and failed elections

    /// A node ignores the commit index in a pre-vote request whose sender has a later term, unless
    /// it commits a membership change (D13). raft-rs uses the index if it refuses the request.
    CommitOfLaterTerm = "L50",
    /// A node enters the sender's term before it uses the commit index of a vote message (D13). In
    /// raft-rs, a pre-vote request never changes the term.
    TermOfCommit = "L51",
    /// After two failed elections, a node with an uncommitted change sends a further pre-vote
    /// request to all members (D13). It does so in every second campaign, even without `pre_vote`.
    /// A node that waits for its promotion asks too. raft-rs asks only the voters, once.
    CommitQuery = "L52",
    /// Late answers and repeated split votes extend the election timeout (D14). In raft-rs, its
    /// range is fixed.
    LongerTimeout = "L53",
    /// After such evidence, a leader waits for two more estimated writes before it fails its quorum
    /// check (D14). raft-rs steps down after one election timeout.
    LongerQuorumCheck = "L54",
}

/// How often each rule applied.
#[derive(Clone, Debug)]
pub(crate) struct Counts([u64; RULES.len()]);

impl Default for Counts {
    fn default() -> Self {
        Self([0; RULES.len()])
    }
}

impl Counts {
    pub(crate) fn apply(&mut self, rule: Rule) {
        self.0[rule as usize] += 1;
    }

    pub(crate) fn of(&self, rule: Rule) -> u64 {
        self.0[rule as usize]
    }
}

impl AddAssign<&Self> for Counts {
    fn add_assign(&mut self, other: &Self) {
        for (here, there) in self.0.iter_mut().zip(&other.0) {
            *here += there;
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (rule, id, reason) in RULES {
            writeln!(f, "{:>9}  {id:<4} {rule:?}:{reason}", self.of(*rule))?;
        }
        Ok(())
    }
}
