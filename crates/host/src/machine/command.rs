//! The commands in the log entries of a group: writes of callers, changes of the members, and the
//! creation of groups.
//!
//! Defines how commands are encoded. All integers are little-endian. `replica.rs` processes the
//! commands.
//!
//! The header of a command contains its kind (1 byte), its origin (8 and 4 bytes), its number (8
//! bytes), and its distance from `oldest` (4 bytes). The origin identifies the run of the host that
//! has sent it. `oldest` is the number of the oldest request of that run without a result.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::fence::{Guard, Period, applied_result};
use super::results::{Origin, RequestId};
use crate::flow::{MachineWork, WorkSource};
use crate::log::GroupId;
use crate::membership::{ClusterChange, Directive, Features, NamesChange, ReplicaId, Reset};

/// The kind of a command that the state machine applies.
const WRITE: u8 = 1;
/// The kind of a command that changes the members of the cluster. Its content is a [`NamesChange`]
/// as JSON.
const CHANGE_NAMES: u8 = 2;
/// The kind of a command that creates a group. Its content is the id of the group, in 8 bytes.
const CREATE_GROUP: u8 = 3;
/// The kind of a command that deletes a group. Its content is the id of the group, in 8 bytes. A
/// host sends it only if all members know this kind.
const DELETE_GROUP: u8 = 4;
/// The kind of a command at which all replicas compare their states. Its content is empty, or
/// one byte for a comparison in the background, which 0.1.4 ignores.
const VERIFY: u8 = 5;
/// The kind of a [`ClusterChange`], as JSON. A host sends it only if all members know this kind and
/// the next two.
const CHANGE_CLUSTER: u8 = 6;
/// The kind of a [`Directive`], as JSON. It has no origin.
const DIRECTIVE: u8 = 7;
/// The kind of the write that completes a split. It has no origin, and its number is the id of the
/// new group.
const COMPLETE_SPLIT: u8 = 8;

/// The kind of a [`Reset`], as JSON. It has no origin. Only a recovery writes it.
const RESET: u8 = 9;
/// The kind of a write with a fence. Its content is a [`Period`], and then the data. A host sends
/// it only if all members know this kind.
const FENCED_WRITE: u8 = 10;
/// The kind of a transaction on its way to the leader. No log contains it.
const TRANSACTION_REQUEST: u8 = 11;
/// The kind of an evaluated transaction. Its content is a [`Period`], the size of the response in 4
/// bytes, the response, and the data.
const TRANSACTION: u8 = 12;
/// Like [`TRANSACTION`], without data for the state machine.
const RESPONSE: u8 = 13;
/// The kind of a command that releases single results. Its number is that of the oldest unfinished
/// write, and its content has the distance of each released write from it, in 2 bytes.
const RELEASE: u8 = 14;
/// The size of the fields before the content of a command, in bytes.
const HEADER_BYTES: usize = 1 + 8 + 4 + 8 + 4;

/// The size of a block of memory, in bytes. Several small commands share one block, which saves
/// allocations.
const BLOCK_BYTES: usize = 4096;

/// Encodes the content of log entries.
pub(crate) struct LogCommand;

/// The content of a log entry: a request of a caller, and the data that identifies it.
pub(crate) struct Decoded {
    pub(crate) id: RequestId,
    pub(crate) oldest: u64,
    pub(crate) content: Content,
}

pub(crate) enum Content {
    /// [`written_data`] returns its data.
    Write,
    /// Also a transaction with a command.
    FencedWrite(Period),
    /// A transaction without a command.
    Response(Period),
    ChangeNames(NamesChange),
    CreateGroup(GroupId),
    DeleteGroup(GroupId),
    Verify(ComparisonCause),
    ChangeCluster(ClusterChange),
    Directive(Directive),
    CompleteSplit,
    Reset(Box<Reset>),
    /// [`released_distances`] returns its content.
    Release,
}

/// Returns whether these bytes are the command of a user's write. Only such commands wait when the
/// log or the disk is full.
pub(crate) fn is_write(command: &[u8]) -> bool {
    matches!(
        command.first(),
        Some(&(WRITE | FENCED_WRITE | TRANSACTION | RESPONSE))
    )
}

/// Returns the part of a valid write that the state machine receives.
pub(crate) fn written_data(command: &[u8]) -> &[u8] {
    let content = &command[HEADER_BYTES..];
    match command[0] {
        FENCED_WRITE => &content[Period::BYTES..],
        TRANSACTION | RESPONSE => split_response(content).map_or(&[], |(_, data)| data),
        _ => content,
    }
}

/// Returns the distances of the writes that a valid release names from the oldest unfinished one.
pub(super) fn released_distances(command: &[u8]) -> impl Iterator<Item = u16> {
    let distances = command[HEADER_BYTES..].chunks_exact(2);
    distances.map(|mut it| it.get_u16_le())
}

/// Returns the response and the data in the content of an evaluated transaction.
fn split_response(content: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = content.get(Period::BYTES..)?;
    let size = rest.try_get_u32_le().ok()?;
    rest.split_at_checked(size as usize)
}

/// Returns the result of a valid write for which the state machine has returned this output. For a
/// transaction, this is the response in its entry instead. `applied_result` adds a leading byte,
/// because an empty result means that the fence has refused the write.
#[inline]
pub(super) fn result_of(command: &[u8], output: Bytes) -> Bytes {
    match command[0] {
        FENCED_WRITE => applied_result(&output),
        TRANSACTION | RESPONSE => applied_result(
            split_response(&command[HEADER_BYTES..]).map_or(&[], |(response, _)| response),
        ),
        _ => output,
    }
}

/// Returns the id of a user's write.
#[must_use]
pub fn write_id(command: &[u8]) -> Option<RequestId> {
    if is_write(command) {
        id_of(command)
    } else {
        None
    }
}

/// Returns the id of a user's write, or of the request for a transaction.
pub(crate) fn request_id(command: &[u8]) -> Option<RequestId> {
    id_of(command).filter(|_| is_write(command) || is_transaction_request(command))
}

/// Returns the sender that is charged for the time of a write, and the number of the write. Returns
/// `None` for any other command.
pub(crate) fn work_source(command: &[u8]) -> Option<(WorkSource, u64)> {
    let RequestId { origin, number } = write_id(command)?;
    let work = if is_transaction_entry(command) {
        MachineWork::Transaction
    } else {
        MachineWork::Command
    };
    Some(((origin.replica, work), number))
}

/// Reads the id from the header of a command of any kind. Returns `None` if the header is
/// incomplete.
fn id_of(command: &[u8]) -> Option<RequestId> {
    let mut header = command.get(1..HEADER_BYTES)?;
    let origin = Origin {
        replica: header.get_u64_le(),
        start: header.get_u32_le(),
    };
    Some(RequestId {
        origin,
        number: header.get_u64_le(),
    })
}

/// Returns whether the router of a host has sent this command to a placed group, rather than a
/// replica of that group. A router uses a reserved replica id in its origin.
pub(crate) fn is_routed(command: &[u8]) -> bool {
    let replica = command.get(1..9);
    replica.is_some_and(|mut it| ReplicaId(it.get_u64_le()).is_route())
}

/// Returns whether this command completes a split, and so lets the frozen parent group accept
/// writes again.
pub(crate) fn is_split_completion(command: &[u8]) -> bool {
    command.first() == Some(&COMPLETE_SPLIT)
}

/// Returns the id of the new group, if a command completes a split.
pub(crate) fn child_in(command: &[u8]) -> Option<GroupId> {
    if !is_split_completion(command) {
        return None;
    }
    Some(GroupId(Decoded::of(command)?.id.number))
}

/// Returns the content of a command, if it is a reset. A reset is the entry with which an unsafe
/// recovery replaces all members of a group.
#[inline]
pub(crate) fn reset_in(command: &[u8]) -> Option<Box<Reset>> {
    if command.first() != Some(&RESET) {
        return None;
    }
    serde_json::from_slice(command.get(HEADER_BYTES..)?).ok()
}

/// Why the replicas compare their states.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparisonCause {
    Call,
    Background,
}

pub(super) fn is_verify(command: &[u8]) -> bool {
    command.first() == Some(&VERIFY)
}

pub(crate) fn is_transaction_entry(command: &[u8]) -> bool {
    matches!(command.first(), Some(&(TRANSACTION | RESPONSE)))
}

pub(crate) fn is_transaction_request(command: &[u8]) -> bool {
    command.first() == Some(&TRANSACTION_REQUEST)
}

/// A transaction that the leader has not evaluated yet.
#[derive(Clone)]
pub(crate) struct TransactionRequest {
    pub(crate) id: RequestId,
    /// The callers of the requests of this origin with lower numbers have their results, or have
    /// given up.
    pub(crate) oldest: u64,
    command: Bytes,
}

impl TransactionRequest {
    /// Reads the header of a transaction request. Returns `None` if it is incomplete or invalid.
    /// The caller has to check the kind.
    pub(crate) fn decode(command: Bytes) -> Option<Self> {
        let id = id_of(&command)?;
        let unfinished = (&command[HEADER_BYTES - 4..]).get_u32_le();
        // Otherwise no replica could decode the entry.
        let oldest = id.number.checked_sub(unfinished.into())?;
        Some(Self {
            id,
            oldest,
            command,
        })
    }

    pub(crate) fn content(&self) -> &[u8] {
        &self.command[HEADER_BYTES..]
    }

    /// Encodes the log entry for this transaction after the leader has evaluated it. Replicas apply
    /// the entry only in `period`. `response` is the result for the caller, and `data` is the
    /// command for the state machine, if there is one.
    pub(crate) fn to_entry(&self, period: Period, response: &[u8], data: Option<&[u8]>) -> Bytes {
        let kind = if data.is_some() {
            TRANSACTION
        } else {
            RESPONSE
        };
        let size = (response.len() as u32).to_le_bytes();
        [
            &[kind],
            &self.command[1..HEADER_BYTES],
            period.encode().as_flattened(),
            &size,
            response,
            data.unwrap_or_default(),
        ]
        .concat()
        .into()
    }
}

impl LogCommand {
    /// Encodes a write.
    ///
    /// `oldest` is the number of the oldest unfinished request of this host. This can be the write
    /// itself, so `oldest` is at most `id.number`. `chunk` is a block of memory that several small
    /// commands share.
    ///
    /// `Guard::Fence` makes it a fenced write.
    /// `Guard::Latches` makes it the request of a transaction, which the leader still has to
    /// evaluate.
    pub(crate) fn write_in(
        guard: Option<&Guard>,
        chunk: &mut BytesMut,
        id: RequestId,
        oldest: u64,
        data: &[u8],
    ) -> Bytes {
        match guard {
            None => Self::encode(chunk, WRITE, id, oldest, data),
            // The leader evaluates this request, and appends another entry in its place.
            Some(Guard::Latches) => Self::encode(chunk, TRANSACTION_REQUEST, id, oldest, data),
            Some(Guard::Fence(period)) => {
                let content = [period.encode().as_flattened(), data].concat();
                Self::encode(chunk, FENCED_WRITE, id, oldest, &content)
            }
        }
    }

    /// Encodes a change of the members.
    ///
    /// `oldest` is the number of the oldest unfinished request of this host. This can be the change
    /// itself, so `oldest` is at most `id.number`.
    #[must_use]
    pub(crate) fn change_names(id: RequestId, oldest: u64, change: &NamesChange) -> Bytes {
        let json = serde_json::to_vec(change).expect("it is text");
        Self::encode(&mut BytesMut::new(), CHANGE_NAMES, id, oldest, &json)
    }

    /// Encodes the creation of a group.
    ///
    /// `oldest` is the number of the oldest unfinished request of this host. This can be the new
    /// request itself, so `oldest` is at most `id.number`.
    #[must_use]
    pub(crate) fn create_group(id: RequestId, oldest: u64, group: GroupId) -> Bytes {
        Self::encode_group_id(CREATE_GROUP, id, oldest, group)
    }

    pub(crate) fn delete_group(id: RequestId, oldest: u64, group: GroupId) -> Bytes {
        Self::encode_group_id(DELETE_GROUP, id, oldest, group)
    }

    /// Encodes the command at which all replicas compare their states.
    pub(crate) fn verify(id: RequestId, oldest: u64) -> Bytes {
        Self::encode(&mut BytesMut::new(), VERIFY, id, oldest, &[])
    }

    /// Like `verify`, for a comparison that the leader begins by itself.
    pub(crate) fn compare(id: RequestId, oldest: u64) -> Bytes {
        Self::encode(&mut BytesMut::new(), VERIFY, id, oldest, &[1])
    }

    /// Encodes a change of the roles of members, or of the features that the cluster uses.
    pub(crate) fn change_cluster(id: RequestId, oldest: u64, change: &ClusterChange) -> Bytes {
        let json = serde_json::to_vec(change).expect("it has no maps");
        Self::encode(&mut BytesMut::new(), CHANGE_CLUSTER, id, oldest, &json)
    }

    /// Encodes a command whose only effect is that the replicas drop the stored results of `origin`
    /// with numbers below `oldest`.
    ///
    /// The command is an empty change of the members, with a number far above `oldest`. Replicas of
    /// all releases skip a request that is `MAX_UNFINISHED` or more ahead of `oldest`, but still
    /// drop the earlier results. So the command leaves no result of its own.
    pub(crate) fn release(origin: Origin, oldest: u64) -> Bytes {
        let number = oldest + u64::from(u32::MAX);
        Self::change_names(
            RequestId { origin, number },
            oldest,
            &NamesChange::default(),
        )
    }

    /// Like [`release`](Self::release), and also drops the results with these numbers. Send
    /// it only if the cluster uses `Features::SINGLE_RELEASES`.
    pub(crate) fn release_each(oldest: RequestId, numbers: impl Iterator<Item = u64>) -> Bytes {
        // No write is sent that is `MAX_UNFINISHED` or more ahead.
        let distances = numbers.filter_map(|it| u16::try_from(it.checked_sub(oldest.number)?).ok());
        let content = Vec::from_iter(distances.flat_map(u16::to_le_bytes));
        let chunk = &mut BytesMut::new();
        Self::encode(chunk, RELEASE, oldest, oldest.number, &content)
    }

    /// Encodes the record that ends an upgrade. Like a directive, it belongs to no request. From
    /// this entry on, hosts may store data in these `formats`.
    pub(crate) fn begin_formats(formats: Features) -> Bytes {
        let json = serde_json::to_vec(&ClusterChange::BeginFormats(formats));
        Self::without_origin(CHANGE_CLUSTER, 0, &json.expect("it has no maps"))
    }

    /// Encodes a command that the leader of a placed group appends by itself. It assigns new
    /// voters, or begins or aborts a split.
    pub(crate) fn directive(directive: &Directive) -> Bytes {
        let json = serde_json::to_vec(directive).expect("it has no maps");
        Self::without_origin(DIRECTIVE, 0, &json)
    }

    /// Encodes the entry with which an unsafe recovery replaces all members of a group.
    pub(crate) fn reset(reset: &Reset) -> Bytes {
        let json = serde_json::to_vec(reset).expect("all keys are numbers");
        Self::without_origin(RESET, 0, &json)
    }

    /// Encodes a write for the catalog that no host waits for. `number` must be higher than that of
    /// each earlier such write.
    pub(crate) fn write_of_recovery(number: u64, data: &[u8]) -> Bytes {
        Self::without_origin(WRITE, number, data)
    }

    /// Encodes the entry that completes the split into `child`. The state machine of the parent
    /// applies `command` at this entry.
    pub(crate) fn complete_split(child: GroupId, command: &[u8]) -> Bytes {
        Self::without_origin(COMPLETE_SPLIT, child.0, command)
    }

    /// Encodes a command that belongs to no caller, so its origin is zero.
    fn without_origin(kind: u8, number: u64, content: &[u8]) -> Bytes {
        let origin = Origin {
            replica: 0,
            start: 0,
        };
        let id = RequestId { origin, number };
        Self::encode(&mut BytesMut::new(), kind, id, number, content)
    }

    /// Encodes a command whose only content is the id of a group.
    fn encode_group_id(kind: u8, id: RequestId, oldest: u64, group: GroupId) -> Bytes {
        let content = group.0.to_le_bytes();
        Self::encode(&mut BytesMut::new(), kind, id, oldest, &content)
    }

    /// Encodes the header and the content into the shared block `chunk`. The header stores `oldest`
    /// as its distance from `id.number`.
    fn encode(chunk: &mut BytesMut, kind: u8, id: RequestId, oldest: u64, content: &[u8]) -> Bytes {
        let unfinished = u32::try_from(id.number.saturating_sub(oldest)).unwrap_or(u32::MAX);
        let length = HEADER_BYTES + content.len();
        if chunk.capacity() < length {
            // A few commands would keep a whole block alive, and large blocks are slow to allocate.
            let least = BLOCK_BYTES.min(length.saturating_mul(unfinished as usize));
            *chunk = BytesMut::with_capacity(length.max(least));
        }
        chunk.put_u8(kind);
        chunk.put_u64_le(id.origin.replica);
        chunk.put_u32_le(id.origin.start);
        chunk.put_u64_le(id.number);
        chunk.put_u32_le(unfinished);
        chunk.put_slice(content);
        if chunk.len() == chunk.capacity() {
            // `BytesMut::split` would allocate a reference count.
            std::mem::take(chunk).freeze()
        } else {
            chunk.split().freeze()
        }
    }
}

impl Content {
    /// Decodes the kinds of commands whose content is JSON. Returns `None` for another kind or for
    /// invalid JSON. This is separate from the inlined `Decoded::of`, so that the crate of each
    /// user does not compile it again.
    fn from_json(kind: u8, bytes: &[u8]) -> Option<Self> {
        Some(match kind {
            CHANGE_NAMES => Self::ChangeNames(serde_json::from_slice(bytes).ok()?),
            CHANGE_CLUSTER => Self::ChangeCluster(serde_json::from_slice(bytes).ok()?),
            DIRECTIVE => Self::Directive(serde_json::from_slice(bytes).ok()?),
            RESET => Self::Reset(serde_json::from_slice(bytes).ok()?),
            _ => return None,
        })
    }
}

impl Decoded {
    /// Decodes the data of a log entry. Returns `None` if this release does not know the format.
    #[inline]
    pub(crate) fn of(mut bytes: &[u8]) -> Option<Self> {
        let kind = bytes.try_get_u8().ok()?;
        let replica = bytes.try_get_u64_le().ok()?;
        let start = bytes.try_get_u32_le().ok()?;
        let number = bytes.try_get_u64_le().ok()?;
        let unfinished = bytes.try_get_u32_le().ok()?;
        let mut group = || bytes.try_get_u64_le().ok().map(GroupId);
        let content = match kind {
            CREATE_GROUP => Content::CreateGroup(group()?),
            DELETE_GROUP => Content::DeleteGroup(group()?),
            VERIFY if bytes.is_empty() => Content::Verify(ComparisonCause::Call),
            VERIFY => Content::Verify(ComparisonCause::Background),
            WRITE => Content::Write,
            FENCED_WRITE => Content::FencedWrite(Period::decode(bytes)?),
            TRANSACTION => Content::FencedWrite(split_response(bytes).and(Period::decode(bytes))?),
            RESPONSE => Content::Response(split_response(bytes).and(Period::decode(bytes))?),
            COMPLETE_SPLIT => Content::CompleteSplit,
            RELEASE => Content::Release,
            _ => Content::from_json(kind, bytes)?,
        };
        let origin = Origin { replica, start };
        Some(Self {
            id: RequestId { origin, number },
            oldest: number.checked_sub(unfinished.into())?,
            content,
        })
    }
}

#[cfg(test)]
#[test]
fn the_released_bytes_stay() {
    use crate::testing::samples;
    let id = RequestId {
        origin: Origin {
            replica: 1,
            start: 2,
        },
        number: 7,
    };
    let period = Period::decode(&Vec::from_iter(0..Period::BYTES as u8)).unwrap();
    let request = LogCommand::write_in(Some(&Guard::Latches), &mut BytesMut::new(), id, 3, b"data");
    let transaction = TransactionRequest::decode(request.clone()).unwrap();
    let commands = [
        request,
        transaction.to_entry(period, b"yes", Some(b"data")),
        transaction.to_entry(period, b"no", None),
        LogCommand::write_in(None, &mut BytesMut::new(), id, 3, b"data"),
        LogCommand::write_in(
            Some(&Guard::Fence(period)),
            &mut BytesMut::new(),
            id,
            3,
            b"data",
        ),
        LogCommand::change_names(id, 3, &NamesChange::default()),
        LogCommand::create_group(id, 3, GroupId(5)),
        LogCommand::delete_group(id, 3, GroupId(5)),
        LogCommand::verify(id, 3),
        LogCommand::change_cluster(id, 3, &ClusterChange::EnablePlacement),
        LogCommand::directive(&Directive::Freeze(GroupId(5))),
        LogCommand::complete_split(GroupId(5), b"data"),
        LogCommand::reset(&Reset::default()),
        LogCommand::write_of_recovery(5, b"data"),
        LogCommand::release_each(id, [9, 300].into_iter()),
    ];
    assert!(
        commands
            .iter()
            .all(|it| Decoded::of(it).is_some() != is_transaction_request(it))
    );
    samples::pin_kinds("command", &commands, include_str!("command.rs"));
    samples::pin_json::<NamesChange>("names-change");
    samples::pin_json::<ClusterChange>("cluster-change");
    samples::pin_json::<Directive>("directive");
    samples::pin_json::<Reset>("reset");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_comes_back_from_the_log() {
        let origin = Origin {
            replica: 3,
            start: 2,
        };
        for (number, oldest, data) in [(0, 0, ""), (9, 4, "a command"), (u64::MAX, u64::MAX, "x")] {
            let id = RequestId { origin, number };
            let bytes =
                LogCommand::write_in(None, &mut BytesMut::new(), id, oldest, data.as_bytes());
            let decoded = Decoded::of(&bytes).unwrap();
            assert_eq!((decoded.id, decoded.oldest), (id, oldest));
            assert!(matches!(decoded.content, Content::Write));
            assert_eq!(&bytes[HEADER_BYTES..], data.as_bytes());
            for length in 0..HEADER_BYTES {
                assert!(Decoded::of(&bytes[..length]).is_none());
            }
        }
        let id = RequestId { origin, number: 1 };
        let change = NamesChange {
            add: Some("new".to_owned()),
            remove: None,
        };
        let decoded = Decoded::of(&LogCommand::change_names(id, 1, &change)).unwrap();
        assert!(matches!(decoded.content, Content::ChangeNames(it) if it == change));
        let decoded = Decoded::of(&LogCommand::create_group(id, 1, GroupId(7))).unwrap();
        assert!(matches!(decoded.content, Content::CreateGroup(GroupId(7))));
    }

    #[test]
    fn a_command_of_a_later_release_is_not_known() {
        assert!(Decoded::of(&[200, 1, 2]).is_none());
    }
}
