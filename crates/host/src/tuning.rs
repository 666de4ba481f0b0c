//! The timeouts and the limits of all parts of the engine. A change of these values changes no
//! format.
//!
//! Most times are numbers of ticks, and so follow the election timeout. `Limits` contains the
//! values that the simulator lowers.

use std::time::Duration;

/// The number of ticks in one election timeout.
pub(crate) const ELECTION_TICKS: u64 = 20;

/// A host waits for this number of ticks until other hosts lead its groups.
pub(crate) const HAND_OVER_TICKS: u64 = 2 * ELECTION_TICKS;

// The engine

/// A round lingers for callers that have just got their results. They are expected for this time.
pub(crate) const LINGER_WINDOW: Duration = Duration::from_micros(200);

/// The pause of a lingering round is the shortest possible sleep. Linux adds about 50 microseconds.
pub(crate) const LINGER_PAUSE: Duration = Duration::from_micros(1);

/// An engine that polls during a pause ends it after this time without an event.
pub(crate) const LINGER_GAP: Duration = Duration::from_micros(80);

/// For polling, a wait is brief if it is shorter than this.
pub(crate) const BRIEF_WAIT: Duration = Duration::from_micros(500);

/// A brief wait adds one to the credit, and a long one takes one for each [`BRIEF_WAIT`]. So a
/// burst of events starts no polling.
pub(crate) const NEEDED_CREDIT: u8 = 8;
pub(crate) const MAX_CREDIT: u8 = 2 * NEEDED_CREDIT;

/// If polling ends this much too late, another thread has had the processor. A sleeping engine
/// would have got it back sooner.
pub(crate) const POLLING_LATE: Duration = Duration::from_millis(1);

/// After such a delay, polling has a break. The breaks grow while each one is followed by another
/// delay within this time.
pub(crate) const POLLING_PROBATION: Duration = Duration::from_millis(10);
pub(crate) const MAX_POLLING_BREAK: Duration = Duration::from_millis(250);

/// The number of ticks between two updates of the details of the status, and of the metrics.
pub(crate) const DETAILS_TICKS: u64 = 10;

// The log

/// The number of ticks before a failed write is tried again.
pub(crate) const WRITE_RETRY_TICKS: u64 = 4;

/// The number of ticks between two attempts to clean a log that needs it.
pub(crate) const CLEAN_TICKS: u64 = 10;

/// The number of ticks between two checks that the files of the log still exist, and that its disk
/// works.
pub(crate) const LOG_CHECK_TICKS: u64 = 3 * ELECTION_TICKS;

/// A write is an inline job up to this size, if the last one has taken at most this time.
pub(crate) const INLINE_WRITE_BYTES: usize = 32 << 10;
pub(crate) const INLINE_WRITE_TIME: Duration = Duration::from_millis(1);

/// A disk can fill soon if it has less free space than this number of bytes, beside twice the limit
/// of the log.
pub(crate) const LOW_SPACE_BYTES: u64 = 1 << 30;

// The check of the stored files

/// At a high rate, one job reads more than usual, but at most this number of bytes. `shutdown`
/// waits for it.
pub(crate) const MAX_SCRUB_BYTES: u64 = 16 << 20;

/// A usual job opens at most this number of files, or looks at this number of groups without a
/// snapshot.
pub(crate) const SCRUB_FILES: u64 = 16;
pub(crate) const SCRUB_GROUPS: u64 = 2048;

/// The check reads at most this number of bytes at once to learn to which group a snapshot belongs.
pub(crate) const SCRUB_HEAD_BYTES: u64 = 1 << 20;

/// A pass over all files takes at least the time of this number of usual jobs. Otherwise a few
/// small files would be read all the time.
pub(crate) const SCRUB_PASS_STEPS: u64 = 64;

/// A file counts as damaged after this number of failed reads, with an election timeout between
/// them.
pub(crate) const SCRUB_ATTEMPTS: u8 = 3;

/// The number of ticks between two checks of the damaged files.
pub(crate) const SCRUB_REVIEW_TICKS: u64 = 10;

/// The number of ticks before cleaning tries again to copy the entries of a damaged file.
pub(crate) const DAMAGED_COPY_TICKS: u64 = 10 * ELECTION_TICKS;

// Connections and snapshot transfers

/// The longest time between two ticks of the transport.
pub(crate) const MAX_TRANSPORT_TICK: Duration = Duration::from_millis(100);

/// With a long election timeout, the timeouts of connections and the pause of a backup grow up to
/// this factor.
pub(crate) const MAX_TIMEOUT_FACTOR: f64 = 2.0;
/// The time between two checks whether the TLS files have changed.
pub(crate) const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// A failed transfer is reported after this time, because the leader then tries again at once.
pub(crate) const TRANSFER_BACKOFF: Duration = Duration::from_millis(500);

/// The maximum number of addresses that a new host remembers of the hosts that connect to it.
pub(crate) const MAX_CALLERS: usize = 16;

/// A link on which nothing arrives for this time is closed.
pub(crate) const INBOUND_SILENCE_TIMEOUT: Duration = Duration::from_secs(30);

/// The timeout for connecting to one address and for the handshake.
pub(crate) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The time for which a new start of a host waits for an answer of its earlier one. The rest of
/// [`CONNECT_TIMEOUT`] remains for its own handshake.
pub(crate) const SUCCESSION_TIMEOUT: Duration = Duration::from_secs(1);

/// The network is asked to report its progress after this number of bytes.
pub(crate) const RECEIPT_BYTES: u64 = 64 << 10;

/// A problem is forgotten if it does not occur again within this time.
pub(crate) const PROBLEM_TIME: Duration = Duration::from_secs(10);

/// The maximum number of other replicas whose features a handshake passes on.
pub(crate) const MAX_OTHERS: usize = 256;

/// The time between two confirmations of the receiver.
pub(crate) const CONFIRM_INTERVAL: Duration = Duration::from_millis(500);

/// A channel counts as dead if its bytes are not confirmed within this time.
pub(crate) const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// A peer counts as silent if nothing arrives from it for this time.
pub(crate) const SILENCE_TIMEOUT: Duration = Duration::from_secs(4);

/// A channel without frames is tested after this time.
pub(crate) const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The test of a path sends this number of bytes at once, which is more than a jumbo frame carries.
pub(crate) const PADDING_BYTES: usize = 10 << 10;

/// A call from a host of another cluster counts for this time. Such a host calls its members at
/// least once in a second.
pub(crate) const FOREIGN_HOST_TIME: Duration = Duration::from_secs(5);

/// A channel without frames is closed after this time.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest and the longest time between a failure and the next attempt to connect.
pub(crate) const MIN_BACKOFF: Duration = Duration::from_millis(100);
pub(crate) const MAX_BACKOFF: Duration = Duration::from_secs(1);

/// A larger note contains results or a chunk of a state, and must not delay heartbeats.
pub(crate) const MAX_CONTROL_BYTES: usize = 2048;

/// The minimum time between the end of a lookup and the next lookup of the same name.
pub(crate) const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);

/// The time for which an interrupted transfer keeps the file of its receiver, and the stream of its
/// sender.
pub(crate) const KEEP_PARTIAL_TIME: Duration = Duration::from_secs(60);

/// The maximum number of snapshots that are sent at the same time. Further ones wait, unless these
/// stand still at other hosts.
pub(crate) const MAX_SENDING: usize = 4;

/// A transfer fails if a receiver that confirms its progress sends nothing for this time.
pub(crate) const TRANSFER_CONFIRM_TIMEOUT: Duration = Duration::from_secs(4);

/// A transfer fails after this time without progress. It is long, because the receiver has to write
/// to its disk.
pub(crate) const TRANSFER_PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum size of a chunk of a snapshot on a connection, in bytes.
pub(crate) const MAX_CHUNK_BYTES: u64 = 256 << 10;

/// Even on a full link, a transfer sends a chunk within this number of ticks.
pub(crate) const MAX_CHUNK_TICKS: u64 = 3 * ELECTION_TICKS;
/// The number of chunks of a stream that the sender keeps until the receiver has written them.
pub(crate) const STREAM_WINDOW: usize = 32;

/// A file replaces a stream whose state machine produces no chunk for this time.
pub(crate) const STREAM_HANG_TIME: Duration = Duration::from_secs(8);

/// Before its start, a host asks the same address for its greeting again after this time.
pub(crate) const GREETING_INTERVAL: Duration = Duration::from_millis(500);

// State machines and consistency checks

/// The default number of threads that apply entries at the same time. A machine with fewer
/// processors has one for each processor.
pub(crate) const MAX_APPLIERS: usize = 4;

/// A thread that has had the same job for once or twice this time no longer counts, so another one
/// takes its place.
pub(crate) const LONG_JOB_PERIOD: Duration = Duration::from_millis(40);

/// This number of calls of the user's code can hang without stopping other groups. It applies
/// separately to applying and answering, opening, removing, and measuring sizes.
pub(crate) const MAX_HANGING_CALLS: usize = 64;

/// A state machine in memory gets as many entries at once as it applies in about this time. Readers
/// and callers then do not wait for all unapplied entries. A job also ends after this time.
pub(crate) const SLICE_TIME: Duration = Duration::from_millis(20);
/// Beside frequent commands, the reviews of watches get a group's time divided by this number.
pub(crate) const REVIEW_SHARE: u32 = 4;
/// A state machine on a disk gets larger batches, because each commit has a fixed cost. They stay
/// below this time.
pub(crate) const MAX_COMMIT_TIME: Duration = Duration::from_secs(2);

/// For each such time that a task has taken, one more task has to be faster before a job runs
/// inline. A single late task is often no fault of the state machine: a caller that it has woken
/// can take its processor.
pub(crate) const INLINE_APPLY_TIME: Duration = Duration::from_micros(200);
pub(crate) const MAX_NEEDED_FAST_TASKS: u8 = 64;

/// The thread of the engine runs the short jobs of a round while they take this time on average,
/// beyond a grace period. Passing a job to another thread takes about as long.
pub(crate) const SHORT_JOB_TIME: Duration = Duration::from_micros(5);
pub(crate) const SHORT_JOBS_GRACE: Duration = Duration::from_micros(50);

/// The numbers of ticks between two digest reports of a busy and of an idle group.
pub(crate) const BUSY_REPORT_TICKS: u64 = 5;
pub(crate) const IDLE_REPORT_TICKS: u64 = ELECTION_TICKS;

/// The number of ticks until the next digest report, after this many in a row have had no answer.
/// Thousands of groups can wait for a host that is still opening them. Such a replica asks by
/// itself as soon as it has results.
pub(crate) const UNANSWERED_TICKS: [u64; 4] = [0, 0, 8 * IDLE_REPORT_TICKS, 24 * IDLE_REPORT_TICKS];

/// A group that was asleep has this number of ticks to settle its new results, before it sends
/// digest reports.
pub(crate) const SETTLING_TICKS: u64 = 10;

/// A digest report and a clock are valid for this number of ticks.
pub(crate) const FRESH_REPORT_TICKS: u64 = 3 * IDLE_REPORT_TICKS;

/// For this number of ticks after its start, a host trusts its clock only if a majority of all
/// members confirms it.
pub(crate) const FIRST_CLOCKS_TICKS: u64 = 2 * ELECTION_TICKS;

/// The time of a service is reported if it is ahead by this number of milliseconds more than
/// correct clocks can explain.
pub(crate) const AHEAD_MILLISECONDS: u64 = 5000;

/// The limits of the items that wait for their comparison: bytes and ticks.
pub(crate) const RESULT_LIMITS: (usize, u64) = (32 << 20, 30 * ELECTION_TICKS);
pub(crate) const STATE_LIMITS: (usize, u64) = (0, 600 * ELECTION_TICKS);

/// A timer is reported if commands leave it due for this number of ticks.
pub(crate) const OVERDUE_TICKS: u64 = 10 * ELECTION_TICKS;

/// While a timer waits for the uptime, a leader appends a checkpoint after this fraction of the
/// remaining time, but not before this number of ticks.
pub(crate) const CHECKPOINT_SHARE: u32 = 8;
pub(crate) const CHECKPOINT_TICKS: u32 = ELECTION_TICKS as u32 / 2;

/// A batch of a feed ends after about this number of events, if few match its filter, because
/// commands wait meanwhile.
pub(crate) const MAX_SCANNED_EVENTS: usize = 8192;
/// A subscriber gets a later cursor when this number of events have not matched its filter. Until
/// then, each review tests them again.
pub(crate) const MAX_QUIET_EVENTS: usize = 2048;

/// The number of commands for overdue timers that a leader adds at once.
pub(crate) const MAX_TIMERS: u64 = 64;

/// An upgrade counts as rolled back when no host has run the newer program for this number of
/// ticks.
pub(crate) const ROLLBACK_TICKS: u64 = 600 * ELECTION_TICKS;

/// The limit of the entries that services keep beside the log, as a multiple of the limit of the
/// log.
pub(crate) const KEPT_LOGS: u64 = 16;

/// A job makes at most this number of trial encodings.
pub(crate) const MAX_TRIALS: usize = 256;

/// The pause after such a job takes this many times as long as the job, but at least this number of
/// ticks.
pub(crate) const TRIAL_PAUSE_FACTOR: f64 = 100.0;
pub(crate) const TRIAL_TICKS: u64 = ELECTION_TICKS / 2;

/// The trial of a large state is a snapshot. Its pause takes this many times as long as the last
/// one.
pub(crate) const LARGE_TRIAL_FACTOR: u64 = 300;

/// While the host applies more entries than this in a tick, the pause is longer.
pub(crate) const BUSY_ENTRIES: u64 = 50;
pub(crate) const BUSY_TRIAL_PAUSE_FACTOR: f64 = 1000.0;

/// A changed state is compared with the other replicas this number of ticks after its trial.
pub(crate) const COMPARISON_DELAY_TICKS: u64 = 10 * ELECTION_TICKS;
/// The pause after such a comparison takes this many times as long as the trial. Each of three hosts
/// begins comparisons, and one can cost each replica four trials. So they take at most 2% of a core.
pub(crate) const COMPARISON_PAUSE_FACTOR: f64 = 600.0;
/// A host compares this number of sleeping groups promptly, and then one in `SLEEPER_TICKS`.
pub(crate) const PROMPT_SLEEPERS: u64 = 32;
pub(crate) const SLEEPER_TICKS: u64 = 30 * ELECTION_TICKS;
/// After a host has read data to verify, it begins no comparison for this many times as long.
pub(crate) const CHECKSUM_PAUSE_FACTOR: f64 = 50.0;

/// After this number of ticks, the next job begins even if the last one has not ended.
pub(crate) const LOST_TRIAL_TICKS: u64 = 600 * ELECTION_TICKS;

/// A request for the items of a peer is retried after this number of ticks without an answer.
pub(crate) const FETCH_RETRY_TICKS: u64 = 20;

// Groups

/// A group counts as stuck if it keeps the same entries for this number of ticks.
pub(crate) const STUCK_TICKS: u64 = 2 * ELECTION_TICKS;

/// The number of ticks between two checks that the snapshot files still exist.
pub(crate) const SNAPSHOT_CHECK_TICKS: u64 = 5 * ELECTION_TICKS;

/// The room that a probe leaves for each group, in bytes: for its votes, and for its values at the
/// beginning of each new file.
pub(crate) const GROUP_BYTES: u64 = 512;

/// One state is saved at a time. Saves that take longer than [`STUCK_TICKS`] do not count, up to
/// this total number.
pub(crate) const MAX_SAVES: usize = 4;

/// Saves that hang do not count at all, up to this total number. Each of them occupies a thread.
pub(crate) const MAX_HANGING_SAVES: usize = 64;

/// The pause of a save takes this many times as long as the work since the last one.
pub(crate) const SAVE_PAUSE_FACTOR: f64 = 3.0;

/// A slow state machine does not occupy the disk, so longer pauses would not help.
pub(crate) const MAX_SAVE_PAUSE_TICKS: u32 = 2;

/// Unless the user has set a limit, the log may be this many times as large as the snapshots that
/// let it shrink.
pub(crate) const LOG_GROWTH: u64 = 5;

/// The news that another replica is saving a large state is valid for this number of ticks.
pub(crate) const SAVING_TICKS: u64 = 5;

/// A large save waits for this number of ticks for each replica with a lower id, which may begin
/// first, and at most for the second one.
pub(crate) const SAVE_RANK_TICKS: u64 = 3;
pub(crate) const MAX_SAVE_WAIT_TICKS: u64 = 120 * ELECTION_TICKS;

/// During a save, the room of the log has to last for at least this number of further ticks.
pub(crate) const THROTTLE_TICKS: u64 = ELECTION_TICKS;

/// The shortest time between two starts of postponed tasks.
pub(crate) const APPLY_PERIOD: Duration = Duration::from_millis(16);

/// A replica that must not lead repeats this to its leader after this number of ticks.
pub(crate) const DECLINE_TICKS: u64 = 10;

/// A woken group stops counting against the limit of concurrent wakes after this number of ticks,
/// so that groups without a majority do not block the others.
pub(crate) const TURN_TICKS: u64 = 10;

/// The weight of an opening that reads or writes a state. All others have the weight 1, and share
/// threads.
pub(crate) const HEAVY_OPENING: usize = 64;

/// A group can sleep this number of ticks after its last request. With less, a group that is busy
/// in each tick would sleep between its requests.
pub(crate) const AWAKE_TICKS: u64 = 2;

/// A group becomes idle after this number of ticks without requests and without messages other than
/// heartbeats.
pub(crate) const IDLE_AFTER_TICKS: u64 = 60;

/// The Raft node of an idle group gets only one of this number of ticks.
pub(crate) const IDLE_TICK_DIVISOR: u64 = 10;

/// A replica that wants to become a member repeatedly asks the leader for this. The leader forgets
/// the replica when its last request is older than this number of ticks.
pub(crate) const CANDIDATE_TICKS: u64 = 100;

/// A replica has caught up if it lacks only entries that were committed within the last few ticks.
/// This constant is the number of these ticks.
pub(crate) const CAUGHT_UP_TICKS: usize = 10;

/// A leader assumes that a replica is running if a message from it has arrived within this number
/// of ticks.
pub(crate) const RECENT_TICKS: u64 = 10;
// A new leader counts all peers as heard at its election. That must have expired when it begins to
// judge them.
const _: () = assert!(CAUGHT_UP_TICKS as u64 >= RECENT_TICKS);

/// After a request from another host, the leader sends each new commit index immediately for this
/// number of ticks. So the caller on that host gets its result without waiting for the next
/// heartbeat.
pub(crate) const REQUESTED_TICKS: u64 = 20;

/// A report that a replica cannot lead is valid for this number of ticks. The replica repeats it
/// earlier.
pub(crate) const INELIGIBLE_TICKS: u64 = 30;

/// The number of ticks between two transfers to the wanted leader. That replica may be unable to
/// keep the leadership.
pub(crate) const TRANSFER_TICKS: u64 = 3 * ELECTION_TICKS;

/// After its second failure, a host has to work for this number of ticks before leaders move to it.
/// Each further failure doubles the time, up to `MAX_PROBATION_TICKS`.
pub(crate) const FIRST_PROBATION_TICKS: u64 = 10 * ELECTION_TICKS;
pub(crate) const MAX_PROBATION_TICKS: u64 = 32 * FIRST_PROBATION_TICKS;
/// The failures of a host are forgotten when it has had no further one for this number of ticks.
pub(crate) const FAILURE_MEMORY_TICKS: u64 = 2 * MAX_PROBATION_TICKS;

/// A queue of writes on a leader drops those without a caller when it has grown to twice its size
/// and this number of bytes.
pub(crate) const ABANDONED_BYTES: usize = 16 << 20;
/// The maximum size of the requests of transactions that a leader queues for one group, in bytes.
pub(crate) const MAX_REQUEST_BYTES: usize = 64 << 20;

/// One job evaluates at most this number of transactions, and begins no further one after this
/// time. Commands wait meanwhile.
pub(crate) const MAX_EVALUATIONS: usize = 256;
pub(crate) const EVALUATION_TIME: Duration = Duration::from_millis(10);
/// A job that takes longer has an evaluation of at least `EVALUATION_TIME`.
pub(crate) const SLOW_EVALUATION_TIME: Duration = EVALUATION_TIME.saturating_mul(2);
/// A longer evaluation fails before its leader counts as hanging. Otherwise each next leader would
/// try it again.
pub(crate) const MAX_EVALUATION_TICKS: u64 = HANGING_TICKS - ELECTION_TICKS;

/// A leader becomes suspect if this number of evaluations fail in a row, over at least this number
/// of ticks.
pub(crate) const FAILING_EVALUATIONS: u32 = 5;
pub(crate) const FAILING_TICKS: u64 = 2 * ELECTION_TICKS;
/// It then declines the leadership for this number of ticks. Each repetition doubles the time, up
/// to this factor.
pub(crate) const FIRST_SUSPICION_TICKS: u64 = 60 * ELECTION_TICKS;
pub(crate) const MAX_SUSPICION_FACTOR: u64 = 32;

/// Even a full queue of transactions takes this part of its size from each host. So large requests
/// do not hold back the small ones of other hosts.
pub(crate) const RESERVED_QUEUE_PARTS: usize = 256;

/// After a read, a leader with leases stays awake for this number of ticks, so that further reads
/// can use the lease.
pub(crate) const LEASE_TICKS: u64 = 60;

/// A leader sleeps without a replica that has not answered for this number of ticks.
pub(crate) const ABSENT_TICKS: u64 = 2 * RECENT_TICKS;

/// A follower that is awake asks its leader for news after this number of ticks without any.
pub(crate) const ASK_TICKS: u32 = 6;

/// After this number of such ticks, it asks all hosts. It may know no leader or a former one, and
/// may be unable to campaign.
pub(crate) const SEARCH_TICKS: u32 = ELECTION_TICKS as u32;

/// For this number of ticks, the sleep signals of a new leader can be from before its election. Its
/// entries use another connection.
pub(crate) const OVERTAKEN_TICKS: u64 = 4;

/// How often a chosen successor asks for votes again instead of supporting a rival. It may be
/// unable to win.
pub(crate) const PRECEDENCE: u8 = 3;

/// The number of ticks before a state machine whose disk fails gets its task again.
pub(crate) const APPLY_RETRY_TICKS: u64 = 4;

/// A state machine hangs if it finishes no task for this number of ticks.
pub(crate) const HANGING_TICKS: u64 = 5 * ELECTION_TICKS;

/// An opening or a restore can need long before and after it reads the state. It counts as broken
/// only after this number of ticks.
pub(crate) const LOADING_TICKS: u64 = 30 * ELECTION_TICKS;

/// A follower counts as stalled while the refusals of its entries follow each other within this
/// number of ticks.
pub(crate) const REFUSAL_TICKS: u64 = 3 * ELECTION_TICKS;

/// The longest pause before an unhealthy follower gets the same entries again, in ticks. The second
/// one applies if it certainly drops them.
pub(crate) const MAX_RESEND_TICKS: u64 = REFUSAL_TICKS - ELECTION_TICKS;
pub(crate) const FUTILE_RESEND_TICKS: u64 = 30 * ELECTION_TICKS;

/// The next removal of a replica begins after this number of ticks, even if the last one has not
/// ended.
pub(crate) const REMOVAL_TICKS: u64 = ELECTION_TICKS;

/// After this number of failed attempts to save its state, a replica passes its leadership on.
pub(crate) const MAX_SAVE_FAILURES: u32 = 5;

/// A group that has woken for one request usually sleeps again within this number of ticks.
pub(crate) const WOKEN_TICKS: u64 = 4;

/// The leader stops keeping entries for a replica that makes no progress for this number of ticks.
pub(crate) const RETENTION_TICKS: u64 = 30 * ELECTION_TICKS;

/// If the oldest write has no result after this number of ticks, the host sends all unfinished
/// writes again.
///
/// This time doubles after each attempt. Otherwise the log of a group without a majority would fill
/// with copies of the same writes.
pub(crate) const FIRST_RETRY_TIMEOUT_TICKS: u64 = 50;
pub(crate) const MAX_RETRY_TIMEOUT_TICKS: u64 = 50 << 6;

// The cluster

/// An address counts as unreachable if its last greeting is older than this number of ticks.
pub(crate) const GREETING_TICKS: u64 = 100;

/// A host reports a problem if it is not a member of a cluster after this number of ticks.
pub(crate) const JOINING_TICKS: u64 = 5 * ELECTION_TICKS;

/// While a host belongs to no cluster, or one of its groups has no leader, it greets the other
/// hosts after this number of ticks.
pub(crate) const GREET_TICKS: u64 = 4;

/// The number of ticks between two keepalive messages of a host with only the first group, which
/// never becomes idle.
pub(crate) const SINGLE_GROUP_KEEPALIVE_TICKS: u64 = 10;

/// The same with placement, whose clusters have more hosts.
pub(crate) const PLACEMENT_KEEPALIVE_TICKS: u64 = 5;

/// A host counts as unreachable if it has sent nothing for this number of ticks.
pub(crate) const REACHABLE_TICKS: u64 = 3 * SINGLE_GROUP_KEEPALIVE_TICKS;

/// The number of ticks between two greetings to the listed addresses at which no member is known.
pub(crate) const UNKNOWN_ADDRESS_TICKS: u64 = 5 * ELECTION_TICKS;

/// The number of requests of the engine that wait for their results at the same time.
pub(crate) const MAX_OWN_REQUESTS: usize = 1024;

/// The number of results of such requests that may stay in the state, and so in each transaction.
pub(crate) const FEW_RESULTS: usize = 8;

/// A call on a removed host ends with an error if it has no news of a group for this number of
/// ticks.
pub(crate) const NO_NEWS_TICKS: u64 = 5 * ELECTION_TICKS;

/// The maximum number of problems of single groups in a status.
pub(crate) const MAX_GROUP_PROBLEMS: usize = 64;

/// A host may have failed if no message from it has arrived for this number of ticks. A host with
/// several groups sends a keepalive message every [`ALIVE_TICKS`](crate::membership::ALIVE_TICKS).
pub(crate) const SILENCE_TICKS: u64 = 7;

// Placement

/// The number of ticks between two checks of the hosts, and between two plans for a small catalog.
pub(crate) const PLAN_TICKS: u64 = 2;

/// Balancing waits for this number of ticks after a host has come or gone, because further ones
/// often follow.
pub(crate) const BALANCE_DELAY_TICKS: u64 = 2 * ELECTION_TICKS;

/// The number of groups without a majority that a status names. The same for groups that lack
/// replicas.
pub(crate) const MAX_NAMED: usize = 16;

/// A host is ineligible after more than this number of restarts in a row, until it has run for this
/// number of ticks.
pub(crate) const MAX_RESTARTS: u32 = 3;
pub(crate) const STABLE_RUN_TICKS: u64 = 3 * ELECTION_TICKS;

/// The backoff before a group returns to a host doubles with each failure there, up to this number
/// of times.
pub(crate) const MAX_BACKOFF_DOUBLINGS: u32 = 4;

/// A status report waits for this number of ticks for the size of one state.
pub(crate) const MEASURE_TICKS: u64 = ELECTION_TICKS / 2;

/// The number of ticks between two measurements of the free space.
pub(crate) const SPACE_TICKS: u64 = 2 * ELECTION_TICKS;

/// By default, a disk is nearly full with less than a tenth of its size, but never with more than
/// this number of free bytes.
pub(crate) const MAX_DEFAULT_FREE_BYTES: u64 = 10 << 30;

/// The number of leaders that one plan changes for each allowed move. A transfer copies no data.
pub(crate) const LEADERS_PER_MOVE: usize = 8;

/// A smaller group has no size for the planner, and one with fewer calls in a second has no load.
pub(crate) const MIN_SIZE_BYTES: u64 = 1 << 20;
pub(crate) const MIN_LOAD: u64 = 4;

/// A leader reports a size or a load again when it has changed by one part in this number.
pub(crate) const SIZE_PRECISION: u64 = 8;
pub(crate) const LOAD_PRECISION: u64 = 5;

/// The margin that a move for size or load needs is one part in this number of the giver's total.
pub(crate) const SIZE_MARGIN: i64 = 10;
pub(crate) const LOAD_MARGIN: i64 = 5;

/// Numbers of periods of the meter: those in a mean, those until a load counts, and those until it
/// has ended.
pub(crate) const MEAN_PERIODS: u32 = 32;
pub(crate) const WARM_PERIODS: u32 = 2;
pub(crate) const QUIET_PERIODS: u32 = 12;

/// Uneven sizes or loads cause moves after this number of periods. All hosts have reported the same
/// event by then.
pub(crate) const UNEVEN_PERIODS: u64 = 3;

/// The number of weights in one command of the catalog.
pub(crate) const MAX_WEIGHTS: usize = 1024;

/// The longest pause before a replica that has failed is opened again, in ticks.
pub(crate) const MAX_REOPEN_TICKS: u64 = 10 * ELECTION_TICKS;

/// The leader of a frozen parent waits for this number of ticks for the child, after its own copy
/// is complete. A host that lacks the child keeps the old state of the parent for the same time.
pub(crate) const SPLIT_TICKS: u64 = 10 * ELECTION_TICKS;

/// A restore waits for this number of ticks for the version of its kind. In a new cluster, the
/// version rises within a few ticks.
pub(crate) const VERSION_WAIT_TICKS: u64 = 5 * ELECTION_TICKS;

/// A route without calls remembers its leader for at least this number of ticks. Relayed long polls
/// are renewed at this interval, and a leader has this time to confirm any renewal.
pub(crate) const ROUTE_IDLE_TICKS: u64 = 2 * ELECTION_TICKS;

/// Calls that have waited for this number of ticks are a problem.
pub(crate) const CALL_WAITING_TICKS: u64 = 2 * ELECTION_TICKS;

/// The longest time for which a leader may leave routed calls unanswered, in ticks.
pub(crate) const MAX_ROUTE_TIMEOUT_TICKS: u64 = 400;

/// The longest pause between two searches for the leader, in ticks. A replica also reports by
/// itself when it is elected.
pub(crate) const MAX_SEARCH_PAUSE: u64 = ELECTION_TICKS;

/// The calls for a silent host go through the same other host for this number of ticks.
pub(crate) const RELAY_TICKS: u64 = 3 * ELECTION_TICKS;

/// A replica forgets a calling host or a copy after this number of ticks without a call. This is
/// longer than the timeout of a route.
pub(crate) const CLIENT_IDLE_TICKS: u64 = 30 * ELECTION_TICKS;

/// A route that reaches its leader directly renews its long polls after this number of ticks. This
/// wakes no group.
pub(crate) const RENEWAL_TICKS: u64 = 120 * ELECTION_TICKS;

/// A scatter-gather waits for this number of ticks for the answers of all hosts.
pub(crate) const SCATTER_GATHER_TICKS: u64 = 2 * ELECTION_TICKS;

/// Within this time, the leader of the catalog asks the hosts of a retirement, and commits its end.
pub(crate) const RETIREMENT_TICKS: u64 = SCATTER_GATHER_TICKS + ELECTION_TICKS;

/// A host stores the last writes of the others at least this often, so that it knows an old copy
/// after its own restart.
pub(crate) const STARTS_TICKS: u64 = 3 * ELECTION_TICKS;

/// If a position has more bytes of results for one host, that host is asked to release them.
pub(crate) const KEPT_RESULT_BYTES: usize = 4 << 10;

// Health checks

/// The number of ticks between two probes for a silent host, and between two checks of the voters.
pub(crate) const PROBE_TICKS: u64 = 10;

/// A partial partition is forgotten after this number of ticks without a sign of it.
pub(crate) const PARTITION_TICKS: u64 = 3 * ELECTION_TICKS;

/// A removal is taken back when a group has needed its member for this number of election timeouts
/// in a row.
pub(crate) const NEEDED_PERIODS: u8 = 10;
/// After this number of terms in a row without a write, a starting host does not campaign before
/// its timeout.
pub(crate) const TERMS_WITHOUT_WRITES: u64 = 8;
/// Working voters are exchanged only after the members have been complete for this number of ticks.
pub(crate) const VOTER_SWAP_DELAY_TICKS: u64 = 3 * ELECTION_TICKS;

/// A new host shows the advice of a member for this number of ticks.
pub(crate) const ADVICE_TICKS: u64 = 3 * ELECTION_TICKS;

/// A name counts as used twice when a new host has asked for it for this number of ticks, while its
/// member was heard. A member that has just lost its directory falls silent earlier.
pub(crate) const DUPLICATE_NAME_TICKS: u64 = 2 * ELECTION_TICKS;

/// A readiness probe gives up after this number of ticks. This is enough for the failover of a
/// group.
pub(crate) const SERVING_TICKS: u64 = 2 * ELECTION_TICKS;

/// While no group has answered, a readiness probe calls further ones: after this number of ticks,
/// and this number of each sort.
pub(crate) const SAMPLE_TICKS: u64 = 5;
pub(crate) const MAX_SAMPLED: usize = 8;

/// A wait for all groups of a host looks at this number of groups in each tick. So does the router.
pub(crate) const MAX_INSPECTED: usize = 1024;

/// The number of groups that `verify_all` compares at the same time. Each one keeps a snapshot in
/// memory.
pub(crate) const MAX_VERIFYING: usize = 32;

/// The length of the text with which a replica tells the others why it cannot read its data.
pub(crate) const MAX_FAILURE_CHARS: usize = 1000;

/// `verify_all` gives up a group that is not ready for this number of ticks.
pub(crate) const VERIFY_TIMEOUT_TICKS: u64 = 5 * ELECTION_TICKS;

// Recovery

/// The link of a request ends if nothing moves on it for this time.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// The link of a backup stays open for this time after a reply. A new one would cost up to three
/// more round trips.
pub(crate) const SPARE_LINK_TIME: Duration = Duration::from_secs(4);
/// A request fails if it has waited for the log, or for a group that is being opened, for this
/// number of ticks.
pub(crate) const REQUEST_TICKS: u64 = 10 * ELECTION_TICKS;

/// A replica reports a problem if a recovery has kept it frozen for this number of ticks.
pub(crate) const RECOVERY_FREEZE_TICKS: u64 = 5 * ELECTION_TICKS;

// Backups of the cluster

/// Writes wait at most for this time, and until the next tick, while a backup chooses its
/// consistent cut.
pub(crate) const MAX_WRITE_PAUSE: Duration = Duration::from_millis(500);

/// The number of groups in one request.
pub(crate) const BACKUP_BATCH: usize = 1024;

/// After this number of bytes, a backup fetches the new entries of the groups that it has copied. A
/// log is usually four times as large.
pub(crate) const BACKUP_CATCH_UP_BYTES: u64 = 64 << 20;
/// It also fetches them each time that this number of consistent cuts has failed.
pub(crate) const BACKUP_CATCH_UP_CUTS: usize = 8;

/// The pause before the next attempt, and the number of consistent cuts that may fail.
pub(crate) const BACKUP_RETRY_TICKS: u64 = 4;
pub(crate) const MAX_CONSISTENT_CUTS: usize = 50;

/// After this number of attempts to copy its state, a group counts as unavailable.
pub(crate) const MAX_COPIES: usize = 20;

/// A backup waits for unavailable groups for the first number of ticks. Once it has copied data, it
/// waits for the second one.
pub(crate) const BACKUP_START_TIMEOUT_TICKS: u64 = 5 * ELECTION_TICKS;
pub(crate) const BACKUP_TICKS: u64 = 60 * ELECTION_TICKS;

/// A backup waits for running splits for this number of ticks. New splits wait for backups at most
/// as long.
pub(crate) const BACKUP_SPLIT_TICKS: u64 = 600 * ELECTION_TICKS;

/// New splits stop waiting for a backup that has not renewed its request for this number of ticks.
pub(crate) const SPLIT_DELAY_TICKS: u64 = 10 * ELECTION_TICKS;

/// Up to this number of calls that wait for the catalog are checked after each of its changes.
pub(crate) const FEW_WATCHERS: usize = 16;

/// With more groups on all hosts, only a tick looks whether a change of the members has ended.
pub(crate) const FEW_GROUPS: usize = 16;

/// A restore begins a further group while fewer bytes than this are on their way.
pub(crate) const RESTORED_BYTES: u64 = 256 << 20;
/// More groups at once would only wait for the disks, and none would be complete for a long time.
pub(crate) const RESTORED_GROUPS: usize = 256;
/// One command of the catalog reserves about this number of bytes, which is enough for 100,000
/// usual names.
pub(crate) const RESERVED_BYTES: usize = 12 << 20;
/// When a majority has joined, the restore of a cluster waits this long for the other hosts, so
/// that the groups spread over all. At its end, a restore waits as long for hosts that have become
/// silent.
pub(crate) const RESTORE_TIMEOUT_TICKS: u64 = 10 * ELECTION_TICKS;

/// A host logs a pause of its process, a write to its disk, and a delay on an empty link from these
/// times on.
pub(crate) const LOGGED_PAUSE: Duration = Duration::from_millis(500);
pub(crate) const LOGGED_WRITE: Duration = Duration::from_millis(250);
pub(crate) const LOGGED_DELAY: Duration = Duration::from_millis(150);

/// A host that is heard counts as silent if it has accepted no connection for this time.
pub(crate) const ONE_WAY_TIME: Duration = Duration::from_secs(6);
