//! The messages between hosts.
//!
//! Owns the format of all data on a connection. Knows no sockets.
//!
//! A frame consists of the length of its content, a CRC-32 of the content, and the content itself.
//! The length and the CRC-32 have 4 bytes each. A connection begins with a [`Hello`], which the
//! other host answers with an [`HelloAnswer`], both as JSON. All integers are little-endian.
//!
//! A host closes a connection on a frame that it does not know. So each host announces its
//! [`Features`] in its `Hello`. Both ends of a connection need those of 0.1.4.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use almadia::{Body, LogId, LogIndex, Message, Term};
use almadia_proto::{Decode, Encode};
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

use crate::flow::{FlowReport, ReportRequest};
use crate::log::GroupId;
use crate::membership::{ClusterId, Features, Greeting, HostFence, HostId, Member, Start};

/// The version of the message format. Two hosts can exchange messages only if they have the same
/// version. It stays 1, because 0.1.4 refuses any other.
pub(crate) const VERSION: u32 = 1;
/// The size of the header before the content of a frame, in bytes.
const HEADER_BYTES: usize = 8;
/// The maximum size of a [`Hello`] or an [`HelloAnswer`], in bytes. A host refuses a larger one.
pub(super) const MAX_HELLO_BYTES: usize = 64 << 10;
/// The maximum size of the content of a frame, in bytes. A host refuses a larger one. The largest
/// Raft message contains one entry of [`MAX_WRITE_BYTES`](crate::MAX_WRITE_BYTES).
pub(crate) const MAX_FRAME_BYTES: usize = 64 << 20;

const MESSAGE: u8 = 1;
const COMMANDS: u8 = 2;
const REMOVED: u8 = 3;
const CANDIDATE: u8 = 4;
const ALIVE: u8 = 5;
const PING: u8 = 6;
const INELIGIBLE: u8 = 7;
const NEEDED: u8 = 8;
const NOTE: u8 = 9;
const EPOCH: u8 = 10;
const SLEEP: u8 = 11;
const AWAKE: u8 = 12;
const NOT_LEADING: u8 = 13;
const RELAY: u8 = 14;
const HEALTH_CHECK: u8 = 15;
const CLOCK: u8 = 16;
const SAVING: u8 = 17;
const ACK_REQUEST: u8 = 18;
const SYNC_TIME: u8 = 19;
const APPLY_LAG: u8 = 20;
const REPORT_REQUEST: u8 = 21;
const LEADER_REPORT: u8 = 22;
const NOTES: u8 = 23;

/// The first frame on a connection. The host that has opened the connection sends it. Later
/// releases can add fields.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u32,
    pub(crate) from: HostId,
    /// The cluster of the sender, if it belongs to one.
    pub(crate) cluster: Option<ClusterId>,
    /// The name of the sender, if its settings contain one.
    pub(crate) name: Option<String>,
    /// The address at which other hosts can reach the sender, if it is known.
    pub(crate) address: Option<String>,
    pub(crate) purpose: Purpose,
    /// Describes the last start of the sender: how often it was started, and the last write in its
    /// log at that time. From this, the receiver detects whether the directory of the sender is an
    /// old copy.
    #[serde(default)]
    pub(crate) start: Start,
    #[serde(default)]
    pub(crate) features: Features,
    /// The features that other replicas have announced to the sender. A new host may never hear
    /// from a lost member.
    #[serde(default)]
    pub(crate) others: Vec<(HostId, Features)>,
    /// The last recovery that the sender knows.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) fence: Option<HostFence>,
    /// Whether no host has ever sent data to the directory of the sender.
    #[serde(default)]
    #[serde(rename = "is_blank")]
    pub(crate) has_no_history: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "terms")]
    pub(crate) peer_settings: Option<PeerSettings>,
}

impl Hello {
    /// Returns a request for a greeting that names no sender.
    pub(super) fn anonymous() -> Self {
        Self {
            version: VERSION,
            from: HostId::NONE,
            cluster: None,
            name: None,
            address: None,
            purpose: Purpose::Greet,
            start: Start::default(),
            features: Features::NONE,
            others: Vec::new(),
            fence: None,
            has_no_history: false,
            peer_settings: None,
        }
    }
}

/// The settings of a host on which others depend. Unlike features, these are neither stored nor
/// passed on.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct PeerSettings {
    /// The stored formats that the cluster may begin.
    pub(super) formats: Features,
    /// See [`Settings::lease_millis`](crate::settings::Settings::lease_millis).
    pub(super) lease_millis: Option<u64>,
    /// The election timeout.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) election_millis: Option<u64>,
    /// Whether the sender would form a cluster alone if it lost its directory.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) may_form_alone: bool,
}

/// The purpose for which a host has opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// To ask the other host for its greeting. The answer is an [`HelloAnswer::Greeting`].
    Greet,
    /// To send any number of frames to this replica of this cluster.
    Frames(ClusterId, HostId),
    /// To send one snapshot to this replica. The caller is the host that has opened the connection.
    /// It first sends a frame with the InstallSnapshot message, and then the size of the snapshot
    /// as an integer of 8 bytes. The snapshot and its checksum follow. When the snapshot is
    /// durable, the replica answers with the byte 1.
    ///
    /// The caller waits after the size. The replica answers with the
    /// number of bytes that it already has (8 bytes), and their CRC-32 (4 bytes). The caller
    /// continues from there. Until the end, the replica sends the byte 0 from time to time.
    Snapshot(ClusterId, HostId),
    /// To send the requests of a recovery or a backup to this replica, and to get its replies.
    Compare(ClusterId, HostId),
}

/// The answer to a [`Hello`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum HelloAnswer {
    Greeting(Greeting),
    /// The welcome of a host without any features.
    Welcome,
    /// The caller may send its data, and both hosts know these features.
    WelcomeWith(Features),
    /// The receiver of the [`Hello`] is not the replica that the sender wants to reach, or it
    /// belongs to no cluster yet.
    Other,
    /// The host refuses the connection. The text contains the reason, for example that the caller
    /// belongs to another cluster.
    Refused(String),
    /// The sender of the [`Hello`] uses an old copy of its directory or the copy of a running host,
    /// or a recovery has excluded it. So the sender must not take part in the cluster.
    Outdated,
}

impl HelloAnswer {
    /// Returns the refusal of a peer with these features, if its release is too old.
    pub(super) fn of_release(features: Features) -> Option<Self> {
        (!features.has(Features::OF_0_1_4)).then(|| {
            Self::Refused(
                "one of the two hosts runs a release of almadia before 0.1.4, and the other one a release after it. Upgrade all \
                 hosts to 0.1.4 first, or stop all hosts and then start them with the same release"
                    .to_owned(),
            )
        })
    }

    /// Turns the welcome of a host whose release is too old into a refusal.
    pub(super) fn checked(self) -> Self {
        let refusal = match self {
            Self::Welcome => Self::of_release(Features::NONE),
            Self::WelcomeWith(features) => Self::of_release(features),
            Self::Greeting(_) | Self::Other | Self::Refused(_) | Self::Outdated => None,
        };
        refusal.unwrap_or(self)
    }
}

/// A message from one host to another. Most of these messages belong to a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    Message(GroupId, Message),
    /// Commands that the leader of the group has to append to its log.
    Commands(GroupId, Vec<Bytes>),
    /// The receiver is no longer a member of the group.
    Removed(GroupId),
    /// This replica wants to be a member of the group. The message goes to the leader, because only
    /// the leader can decide.
    Candidate(GroupId, HostId, Member),
    /// A keepalive message, which shows that the sender is running. The heartbeats of idle groups
    /// are too rare for this purpose.
    Alive(Keepalive),
    /// Tests a connection that has nothing else to carry.
    Ping,
    /// The replica of the sender must not become the leader of the group.
    Ineligible(GroupId),
    /// The group still needs the vote of the receiver, which the first group has removed. Contains
    /// the first voters of the group.
    Needed(GroupId, Bytes),
    /// A message of the consistency check.
    Note(GroupId, Bytes),
    /// The small notes of one round, for several groups. A channel makes it from single ones.
    Notes(Vec<(GroupId, Bytes)>),
    /// A number that changes when the sender restarts, or has lost frames for the receiver.
    Epoch(u64),
    SleepSignal(GroupId, SleepSignal),
    /// A message of `relay`.
    Relay(GroupId, Bytes),
    /// A message of `health`.
    HealthCheck(Bytes),
    /// The clock of the sender, in milliseconds since 1970.
    Clock(u64),
    /// The sender is saving a large state. Meanwhile it accepts this number of bytes in a tick.
    Saving(GroupId, u64),
    /// Asks for a receipt on the same connection.
    AckRequest,
    /// The disk of the sender needs this number of microseconds for a small write.
    SyncTime(u64),
    /// The replica of the sender has many entries to apply, so another one should lead.
    ApplyLag(GroupId),
    /// The calls of the sender to this group are late, so it asks the leader for its times.
    ReportRequest(GroupId, ReportRequest),
    FlowReport(GroupId, Box<FlowReport>),
}

/// What replicas tell each other so that their group can sleep.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SleepSignal {
    /// The leader sends no more heartbeats. The number is its [epoch](Frame::Epoch).
    Sleep(u64, SleepPoint),
    /// The sender does not lead, and waits for a heartbeat or for a request for its vote.
    Awake,
    /// The replica of the sender does not lead, and may have ended.
    NotLeading,
}

/// The information in a keepalive message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Keepalive {
    /// The number of the sender's last durable write to its log.
    pub(crate) last_write: u64,
    pub(crate) is_disk_full: bool,
    /// Whether the sender must lead no group, because it is about to stop or its log does not work.
    pub(crate) is_ineligible: bool,
    /// Whether the host should not get its leaders back yet, because many replicas still wait for
    /// their turns, or it is on probation.
    pub(crate) is_behind: bool,
}

/// The error for bytes that are not a frame of this format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Malformed;

/// Counts a message that this host drops, because it cannot decode it. The warnings become rarer,
/// so a peer cannot flood the log. `sort` names the kind of the message in the log.
pub(crate) fn report_undecodable(sort: &str, from: Option<HostId>) {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    metrics::counter!("almadia_undecodable_messages").increment(1);
    let count = COUNT.fetch_add(1, Relaxed) + 1;
    let peer = from.map(|host| host.0);
    if count <= 16 || count.is_power_of_two() {
        tracing::warn!(
            sort,
            peer,
            count,
            "a message cannot be decoded. Check the release of its sender, and the network"
        );
    } else {
        tracing::debug!(sort, peer, count, "a message cannot be decoded");
    }
}

/// Appends a frame to `out`. The closure `content` writes its content.
pub(crate) fn write_frame(out: &mut BytesMut, content: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_bytes(0, HEADER_BYTES);
    content(out);
    let (header, content) = out[start..].split_at_mut(HEADER_BYTES);
    header[..4].copy_from_slice(&(content.len() as u32).to_le_bytes());
    header[4..].copy_from_slice(&crc32fast::hash(content).to_le_bytes());
}

/// Removes the next frame from the buffer, and returns its content. Returns `None` if the buffer
/// does not contain the whole frame yet.
pub(crate) fn read_frame(
    buffer: &mut BytesMut,
    max_bytes: usize,
) -> Result<Option<Bytes>, Malformed> {
    let Some(mut header) = buffer.get(..HEADER_BYTES) else {
        return Ok(None);
    };
    let (length, checksum) = (header.get_u32_le() as usize, header.get_u32_le());
    if length > max_bytes {
        return Err(Malformed);
    }
    if buffer.len() < HEADER_BYTES + length {
        return Ok(None);
    }
    buffer.advance(HEADER_BYTES);
    let content = buffer.split_to(length).freeze();
    if crc32fast::hash(&content) != checksum {
        return Err(Malformed);
    }
    Ok(Some(content))
}

/// Appends a [`Hello`] or an [`HelloAnswer`] as a frame.
pub(crate) fn write_json(out: &mut BytesMut, value: &impl Serialize) {
    let json = serde_json::to_vec(value).expect("all keys are text");
    write_frame(out, |out| out.put_slice(&json));
}

/// Appends some bytes after their length.
fn put_part(out: &mut BytesMut, part: &[u8]) {
    out.put_u32_le(part.len() as u32);
    out.put_slice(part);
}

fn take_part(content: &mut Bytes) -> Result<Bytes, Malformed> {
    let length = content.try_get_u32_le().map_err(|_| Malformed)? as usize;
    if length > content.len() {
        return Err(Malformed);
    }
    Ok(content.split_to(length))
}

fn decode_notes(mut content: Bytes) -> Result<Vec<(GroupId, Bytes)>, Malformed> {
    let mut notes = Vec::new();
    while !content.is_empty() {
        let group = GroupId(content.try_get_u64_le().map_err(|_| Malformed)?);
        notes.push((group, take_part(&mut content)?));
    }
    Ok(notes)
}

impl Frame {
    /// Appends the whole frame to `out`. Its content begins with the kind (1 byte) and a number (8
    /// bytes): the group id, or the value of a frame without a group.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        let (kind, number) = match *self {
            Self::Message(group, _) => (MESSAGE, group.0),
            Self::Commands(group, _) => (COMMANDS, group.0),
            Self::Removed(group) => (REMOVED, group.0),
            Self::Candidate(group, ..) => (CANDIDATE, group.0),
            Self::Alive(keepalive) => (ALIVE, keepalive.last_write),
            Self::Ping => (PING, 0),
            Self::AckRequest => (ACK_REQUEST, 0),
            Self::SyncTime(micros) => (SYNC_TIME, micros),
            Self::ApplyLag(group) => (APPLY_LAG, group.0),
            Self::ReportRequest(group, _) => (REPORT_REQUEST, group.0),
            Self::FlowReport(group, _) => (LEADER_REPORT, group.0),
            Self::Ineligible(group) => (INELIGIBLE, group.0),
            Self::Needed(group, _) => (NEEDED, group.0),
            Self::Note(group, _) => (NOTE, group.0),
            Self::Notes(_) => (NOTES, 0),
            Self::Relay(group, _) => (RELAY, group.0),
            Self::HealthCheck(_) => (HEALTH_CHECK, 0),
            Self::Epoch(epoch) => (EPOCH, epoch),
            Self::Clock(clock) => (CLOCK, clock),
            Self::Saving(group, _) => (SAVING, group.0),
            Self::SleepSignal(group, SleepSignal::Sleep(..)) => (SLEEP, group.0),
            Self::SleepSignal(group, SleepSignal::Awake) => (AWAKE, group.0),
            Self::SleepSignal(group, SleepSignal::NotLeading) => (NOT_LEADING, group.0),
        };
        write_frame(out, |out| {
            out.put_u8(kind);
            out.put_u64_le(number);
            self.encode_rest(out);
        });
    }

    /// Writes the part of a frame that follows its kind and its first number.
    fn encode_rest(&self, out: &mut BytesMut) {
        match self {
            Self::Message(_, message) => message.encode_to(out),
            Self::Commands(_, commands) => commands.iter().for_each(|it| put_part(out, it)),
            Self::Notes(notes) => {
                for (group, note) in notes {
                    out.put_u64_le(group.0);
                    put_part(out, note);
                }
            }
            Self::Candidate(_, replica, member) => {
                let json = serde_json::to_vec(&(replica, member)).expect("it is text");
                out.put_slice(&json);
            }
            Self::Alive(keepalive) => {
                let flags = [
                    keepalive.is_disk_full,
                    keepalive.is_ineligible,
                    keepalive.is_behind,
                ]
                .map(u8::from);
                out.put_u8(flags[0] | flags[1] << 1 | flags[2] << 2);
            }
            Self::Needed(_, content)
            | Self::Note(_, content)
            | Self::Relay(_, content)
            | Self::HealthCheck(content) => out.put_slice(content),
            Self::SleepSignal(_, SleepSignal::Sleep(epoch, SleepPoint { term, last })) => {
                for number in [*epoch, term.0, last.0] {
                    out.put_u64_le(number);
                }
            }
            Self::Saving(_, bytes) => out.put_u64_le(*bytes),
            Self::ReportRequest(_, request) => request.encode(out),
            Self::FlowReport(_, report) => report.encode(out),
            Self::Removed(_)
            | Self::Ping
            | Self::AckRequest
            | Self::SyncTime(_)
            | Self::ApplyLag(_)
            | Self::Ineligible(_)
            | Self::Epoch(_)
            | Self::Clock(_)
            | Self::SleepSignal(_, SleepSignal::Awake | SleepSignal::NotLeading) => {}
        }
    }

    /// Decodes the content of a frame. The number after the kind is a group id, or the value of a
    /// frame that belongs to no group.
    pub(crate) fn decode(mut content: Bytes) -> Result<Self, Malformed> {
        let mut header = || Some((content.try_get_u8().ok()?, content.try_get_u64_le().ok()?));
        let (kind, group) = header().ok_or(Malformed)?;
        let group = GroupId(group);
        match kind {
            MESSAGE => {
                let message = Message::decode(content).map_err(|_| Malformed)?;
                Ok(Self::Message(group, message))
            }
            COMMANDS => {
                let mut commands = Vec::new();
                while !content.is_empty() {
                    commands.push(take_part(&mut content)?);
                }
                Ok(Self::Commands(group, commands))
            }
            REMOVED if content.is_empty() => Ok(Self::Removed(group)),
            PING if content.is_empty() => Ok(Self::Ping),
            ACK_REQUEST if content.is_empty() => Ok(Self::AckRequest),
            SYNC_TIME if content.is_empty() => Ok(Self::SyncTime(group.0)),
            APPLY_LAG if content.is_empty() => Ok(Self::ApplyLag(group)),
            REPORT_REQUEST => ReportRequest::decode(content)
                .map(|it| Self::ReportRequest(group, it))
                .ok_or(Malformed),
            LEADER_REPORT => FlowReport::decode(content)
                .map(|it| Self::FlowReport(group, Box::new(it)))
                .ok_or(Malformed),
            INELIGIBLE if content.is_empty() => Ok(Self::Ineligible(group)),
            NEEDED if !content.is_empty() => Ok(Self::Needed(group, content)),
            NOTE => Ok(Self::Note(group, content)),
            NOTES => decode_notes(content).map(Self::Notes),
            RELAY => Ok(Self::Relay(group, content)),
            HEALTH_CHECK => Ok(Self::HealthCheck(content)),
            EPOCH if content.is_empty() => Ok(Self::Epoch(group.0)),
            CLOCK if content.is_empty() => Ok(Self::Clock(group.0)),
            SAVING if content.len() == 8 => Ok(Self::Saving(group, content.get_u64_le())),
            AWAKE if content.is_empty() => Ok(Self::SleepSignal(group, SleepSignal::Awake)),
            NOT_LEADING if content.is_empty() => {
                Ok(Self::SleepSignal(group, SleepSignal::NotLeading))
            }
            SLEEP if content.len() == 24 => {
                let [epoch, term, last] = [(); 3].map(|()| content.get_u64_le());
                let (term, last) = (Term(term), LogIndex(last));
                Ok(Self::SleepSignal(
                    group,
                    SleepSignal::Sleep(epoch, SleepPoint { term, last }),
                ))
            }
            CANDIDATE => {
                let candidate = serde_json::from_slice(&content);
                let (replica, member) = candidate.map_err(|_| Malformed)?;
                Ok(Self::Candidate(group, replica, member))
            }
            ALIVE => match *content {
                [flags @ 0..=7] => Ok(Self::Alive(Keepalive {
                    last_write: group.0,
                    is_disk_full: flags & 1 != 0,
                    is_ineligible: flags & 2 != 0,
                    is_behind: flags & 4 != 0,
                })),
                _ => Err(Malformed),
            },
            _ => Err(Malformed),
        }
    }

    /// Returns whether this frame describes a moment, and would mislead after waiting for a
    /// connection.
    pub(super) const fn is_momentary(&self) -> bool {
        matches!(
            self,
            Self::Clock(_)
                | Self::Saving(..)
                | Self::SyncTime(_)
                | Self::ApplyLag(_)
                | Self::ReportRequest(..)
                | Self::FlowReport(..)
        )
    }

    /// Decodes a frame that arrives on a connection of the host `sender`. Refuses a Raft message
    /// that names another sender.
    pub(super) fn decode_from(content: Bytes, sender: HostId) -> Result<Self, Malformed> {
        let mut frame = Self::decode(content)?;
        if let Self::Message(_, message) = &mut frame {
            // This request is encoded with the id of the next leader in place of the sender.
            if matches!(message.body, Body::TransferLeader { .. }) {
                message.from = sender.member_node().ok_or(Malformed)?;
            }
            // The id of the replica is either that of its host as a whole, or has it in its lower
            // bits.
            if HostId::of_member(message.from) != sender && HostId::of_node(message.from) != sender
            {
                return Err(Malformed);
            }
        }
        Ok(frame)
    }
}

/// Returns the last entry of the snapshot in an `InstallSnapshot` message.
pub(super) fn snapshot_id(message: &Message) -> Option<LogId> {
    let Body::InstallSnapshot(snapshot) = &message.body else {
        return None;
    };
    Some(snapshot.last_included)
}

/// The term of a sleeping leader, and the index of its last entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SleepPoint {
    pub(crate) term: Term,
    pub(crate) last: LogIndex,
}

/// Divides items into lists that have about `max_bytes`, so that each list fits into a frame. The
/// last item of a list can exceed that size.
pub(crate) fn in_parts<T>(
    items: impl IntoIterator<Item = T>,
    max_bytes: u64,
    size: impl Fn(&T) -> usize,
) -> impl Iterator<Item = Vec<T>> {
    let mut items = items.into_iter();
    std::iter::from_fn(move || {
        let (mut part, mut bytes) = (Vec::new(), 0);
        while bytes < max_bytes {
            let Some(item) = items.next() else {
                break;
            };
            bytes += size(&item) as u64;
            part.push(item);
        }
        (!part.is_empty()).then_some(part)
    })
}

#[cfg(test)]
mod tests {
    use almadia::NodeId;

    use super::*;

    fn frames() -> [Frame; 24] {
        let message = Message {
            from: NodeId::new(7).unwrap(),
            to: NodeId::new(1 << 52).unwrap(),
            term: Term(3),
            body: Body::TimeoutNow,
        };
        let member = Member {
            name: "a".to_owned(),
            address: "localhost:7001".to_owned(),
        };
        let commands = ["", "a", "command"].map(|text| Bytes::from_static(text.as_bytes()));
        [
            Frame::Message(GroupId(1), message),
            Frame::Commands(GroupId(u64::MAX), commands.to_vec()),
            Frame::Commands(GroupId(0), Vec::new()),
            Frame::Removed(GroupId(3)),
            Frame::Candidate(GroupId(1), HostId(5), member),
            Frame::Alive(Keepalive {
                last_write: u64::MAX,
                is_disk_full: true,
                is_ineligible: true,
                is_behind: true,
            }),
            Frame::Ping,
            Frame::Epoch(u64::MAX),
            Frame::Clock(u64::MAX),
            Frame::Saving(GroupId(2), 7),
            Frame::AckRequest,
            Frame::SyncTime(7),
            Frame::ApplyLag(GroupId(2)),
            Frame::ReportRequest(GroupId(2), ReportRequest::sample()),
            Frame::FlowReport(GroupId(2), Box::new(FlowReport::sample())),
            Frame::SleepSignal(
                GroupId(2),
                SleepSignal::Sleep(
                    1,
                    SleepPoint {
                        term: Term(2),
                        last: LogIndex(3),
                    },
                ),
            ),
            Frame::SleepSignal(GroupId(2), SleepSignal::Awake),
            Frame::SleepSignal(GroupId(2), SleepSignal::NotLeading),
            Frame::Ineligible(GroupId(4)),
            Frame::Relay(GroupId(7), Bytes::from_static(b"relay")),
            Frame::HealthCheck(Bytes::from_static(b"checkup")),
            Frame::Note(GroupId(6), Bytes::from_static(b"note")),
            Frame::Notes(vec![(GroupId(6), "a".into()), (GroupId(7), "bc".into())]),
            Frame::Needed(GroupId(5), Bytes::from_static(&[7; 16])),
        ]
    }

    #[test]
    fn the_released_bytes_stay() {
        use crate::testing::samples;
        let whole = frames().map(|it| {
            let mut bytes = BytesMut::new();
            it.encode(&mut bytes);
            bytes
        });
        samples::pin_bytes("frame-header", &whole[..1]);
        samples::pin_kinds(
            "frame",
            &whole.each_ref().map(|it| &it[HEADER_BYTES..]),
            include_str!("wire.rs"),
        );
        samples::pin_json::<Hello>("hello");
        samples::pin_json::<HelloAnswer>("answer");
    }

    #[test]
    fn frames_come_back_from_any_pieces() {
        let mut bytes = BytesMut::new();
        for frame in frames() {
            frame.encode(&mut bytes);
        }
        for chunk in [1, 3, 1000] {
            let (mut buffer, mut read) = (BytesMut::new(), Vec::new());
            for chunk in bytes.chunks(chunk) {
                buffer.extend_from_slice(chunk);
                while let Some(content) = read_frame(&mut buffer, 1000).unwrap() {
                    read.push(Frame::decode(content).unwrap());
                }
            }
            assert_eq!(read, frames());
        }
    }

    #[test]
    fn changed_and_too_long_frames_are_refused() {
        let mut bytes = BytesMut::new();
        frames()[1].encode(&mut bytes);
        for at in 4..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x10;
            assert_eq!(read_frame(&mut changed, 1000), Err(Malformed), "byte {at}");
        }
        // A client of another protocol.
        let mut request = BytesMut::from("GET / HTTP/1.1\r\n\r\n");
        assert_eq!(read_frame(&mut request, MAX_FRAME_BYTES), Err(Malformed));
    }
}
