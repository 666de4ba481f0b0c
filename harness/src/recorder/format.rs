//! The format of a recording: a header, and blocks of items.
//!
//! Owns the header, the blocks and the items. An item is, for example, a call or the result of a
//! call. Must not know nodes. The format is:
//!
//! ```text
//! "almadiaR"  version: u32                        the header
//! length: u32  crc32 of the items: u32  items     a block, as often as need be
//! ```
//!
//! All numbers are little-endian. A reader must stop at the first block that is incomplete or has a
//! wrong checksum.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Read};

use almadia::Config;
use thiserror::Error;

use super::answer::Answer;
use super::call::Input;
use super::coding::{Coded, Malformed, Reader, Writer, coded_enum, decode_settings};
use super::lenient_settings::LenientSettings;
use super::outcome::Outcome;

const MAGIC: [u8; 8] = *b"almadiaR";
/// The format version of new recordings. Increase it with every change of an item, and continue to
/// support earlier versions.
///
/// | format | difference |
/// |---|---|
/// | 1 | |
/// | 2 | the setting `witness`, and the call `set_witness` |
/// | 3 | the call `drive` |
/// | 4 | the setting `membership_from_log`, and the call `step_down` |
/// | 5 | the settings `campaign_delay_ticks` and `lead_until_replaced`, and the calls from `campaign_as` on |
/// | 6 | other rules and fields of the node: see `earlier.rs` |
/// | 7 | the settings `sync_commit_of_changes` and `empty_repeated_probes`, the call `set_budget`, and more requests for commit indexes |
/// | 8 | the setting `halt_if_behind_log` |
/// | 9 | `Applied` in the settings and in results, `reads_wait_for_apply` in place of `halt_if_behind_log`, the call `force_unsafe_conf_change`, `StorageError::RunLoop`, and stricter rules: see `lenient.rs` |
pub(super) const VERSION: u32 = 9;
/// The first format whose nodes follow the current rules.
pub(super) const CURRENT_RULES_SINCE: u32 = 9;

/// Returns the header of a recording.
pub(super) fn header() -> [u8; 12] {
    let [a, b, c, d, e, f, g, h] = MAGIC;
    let [i, j, k, l] = VERSION.to_le_bytes();
    [a, b, c, d, e, f, g, h, i, j, k, l]
}

/// Returns the length and the checksum that precede the given items in a file. Returns `None` if
/// the items are too long.
pub(super) fn frame(items: &[u8]) -> Option<[u8; 8]> {
    let [a, b, c, d] = u32::try_from(items.len()).ok()?.to_le_bytes();
    let [e, f, g, h] = crc32fast::hash(items).to_le_bytes();
    Some([a, b, c, d, e, f, g, h])
}

/// The start of a node. This is the first step in a recording.
#[derive(Clone, Debug)]
pub(super) struct Start {
    /// The version of the crate that wrote the recording.
    pub(super) release: String,
    pub(super) config: Config,
    /// Whether the option `StoredEntries::Named` is set. With this option, the recording omits the
    /// content of entries that a replay creates again.
    pub(super) names_entries: bool,
    /// The settings of a format up to 8. They lack the membership, which only the storage had.
    pub(super) lenient: Option<Box<LenientSettings>>,
}

impl Coded for Start {
    fn encode(&self, out: &mut Writer) {
        self.release.encode(out);
        self.config.encode(out);
        self.names_entries.encode(out);
    }

    fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        let release = Coded::decode(from)?;
        let (config, lenient) = decode_settings(from)?;
        Ok(Self {
            release,
            config,
            names_entries: Coded::decode(from)?,
            lenient: lenient.map(Box::new),
        })
    }
}

/// The reason why a recording has no more steps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The node was dropped.
    Closed,
    /// The recording reached [`Options::max_bytes`](super::Options::max_bytes).
    Full,
    /// The recording does not say why it ends. Either the node stopped in a crash or panic, or the
    /// process is still running and has not written more steps yet.
    Open,
    /// The last block is incomplete, for example after a crash.
    Torn {
        /// The offset of the block, in bytes.
        at: u64,
        /// The number of unusable bytes from this offset on.
        unused: u64,
    },
    /// A block has a wrong checksum, and more data follows it.
    Damaged {
        /// The offset of the block, in bytes.
        at: u64,
    },
}

impl fmt::Display for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed => f.write_str("the node has ended"),
            Self::Full => f.write_str("the recording has ended at its max_bytes"),
            Self::Open => f.write_str("the process has stopped, or is still running"),
            Self::Torn { at, unused } => write!(
                f,
                "the recording is cut off in the block at byte {at}; the last {unused} bytes cannot be used"
            ),
            Self::Damaged { at } => write!(
                f,
                "the block at byte {at} is not what was written; the rest of the recording cannot be used"
            ),
        }
    }
}

/// The reason for the end of a recording, as the recorder has written it.
#[derive(Clone, Copy, Debug)]
pub(super) enum LastWord {
    Closed,
    Full,
}

coded_enum!(LastWord { 0 Closed, 1 Full });

/// The numbers that identify the kind of an item.
mod tag {
    pub(super) const START: u8 = 0;
    pub(super) const INPUT: u8 = 1;
    pub(super) const ANSWER: u8 = 2;
    pub(super) const OUTCOME: u8 = 3;
    /// The result of a call, with a hash of the node after the call.
    pub(super) const OUTCOME_AND_NODE: u8 = 4;
    pub(super) const END: u8 = 5;
}

pub(super) fn put_start(out: &mut Writer, start: &Start) {
    out.byte(tag::START);
    start.encode(out);
}

pub(super) fn put_input(out: &mut Writer, encode: impl FnOnce(&mut Writer)) {
    out.byte(tag::INPUT);
    encode(out);
}

pub(super) fn put_answer(out: &mut Writer, answer: &Answer) {
    out.byte(tag::ANSWER);
    answer.encode(out);
}

pub(super) fn put_outcome(out: &mut Writer, outcome: &Outcome, node: Option<u64>) {
    out.byte(node.map_or(tag::OUTCOME, |_| tag::OUTCOME_AND_NODE));
    outcome.encode(out);
    if let Some(node) = node {
        node.encode(out);
    }
}

pub(super) fn put_end(out: &mut Writer, word: LastWord) {
    out.byte(tag::END);
    word.encode(out);
}

#[derive(Debug)]
enum Item {
    Start(Start),
    Input(Input),
    Answer(Answer),
    Outcome(Outcome, Option<u64>),
    End(LastWord),
}

impl Item {
    fn decode(from: &mut Reader<'_>) -> Result<Self, Malformed> {
        match from.byte()? {
            tag::START => Start::decode(from).map(Self::Start),
            tag::INPUT => Input::decode(from).map(Self::Input),
            tag::ANSWER => Answer::decode(from).map(Self::Answer),
            tag::OUTCOME => Ok(Self::Outcome(Coded::decode(from)?, None)),
            tag::OUTCOME_AND_NODE => Ok(Self::Outcome(
                Coded::decode(from)?,
                Some(Coded::decode(from)?),
            )),
            tag::END => LastWord::decode(from).map(Self::End),
            _ => Err(Malformed("the item is unknown")),
        }
    }
}

/// An error while reading a recording.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum RecordingError {
    /// The file cannot be read.
    #[error("the recording cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file is not a recording.
    #[error("this is no recording of an almadia node; choose the file that the Tape has written")]
    NotARecording,
    /// The recording has an unknown format version.
    #[error(
        "the recording has format {found}, but this program can read only the formats 1 to {VERSION}; \
         use the almadia-harness of the release that has written it"
    )]
    OtherVersion {
        /// The format version of the recording.
        found: u32,
    },
    /// A block has a correct checksum, but contains an invalid item.
    #[error(
        "step {step} of the recording is invalid: {reason}; if another release has written the \
         recording, use the almadia-harness of that release"
    )]
    Malformed {
        /// The number of the step.
        step: u64,
        /// The reason.
        reason: Malformed,
    },
}

/// The first part of a step: the start of a node, or a call.
#[derive(Clone, Debug)]
pub(super) enum Action {
    Start(Start),
    Input(Input),
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Start(Start {
                release, config, ..
            }) => write!(f, "New by almadia {release} with {config:?}"),
            Self::Input(input) => write!(f, "{input:?}"),
        }
    }
}

/// One step: a start or a call, the results of the storage during this call, and the result of the
/// call.
#[derive(Debug)]
pub(super) struct Step {
    /// The number of the step, from 0 for the first start.
    pub(super) number: u64,
    pub(super) action: Action,
    pub(super) answers: VecDeque<Answer>,
    /// `None` if the call did not return, or if the recording ends before the result of the call.
    pub(super) outcome: Option<Outcome>,
    /// The hash of the node, if the recorder computed it after this step.
    pub(super) node: Option<u64>,
    /// Whether the recording ends within this step.
    pub(super) is_cut: bool,
}

/// A recording that can be read step by step.
pub struct Recording {
    pub(super) version: u32,
    blocks: Blocks,
    block: Vec<u8>,
    /// The number of bytes in the block that were already read.
    used: usize,
    next: Option<Item>,
    next_step: u64,
    end: Option<End>,
    is_over: bool,
}

enum Blocks {
    File { file: Box<dyn Read>, at: u64 },
    Memory(VecDeque<Vec<u8>>),
}

impl Recording {
    /// Opens a recording.
    ///
    /// # Errors
    ///
    /// If the input cannot be read, is not a recording, or has an unknown format version.
    pub fn open(mut file: impl Read + 'static) -> Result<Self, RecordingError> {
        let mut found = Vec::new();
        let expected = header();
        file.by_ref()
            .take(expected.len() as u64)
            .read_to_end(&mut found)?;
        let version = found
            .strip_prefix(&MAGIC)
            .and_then(|rest| rest.try_into().ok());
        let version = match version.map(u32::from_le_bytes) {
            Some(version @ 1..=VERSION) => version,
            Some(found) => return Err(RecordingError::OtherVersion { found }),
            None => return Err(RecordingError::NotARecording),
        };
        let file: Box<dyn Read> = Box::new(file);
        let at = expected.len() as u64;
        Ok(Self::read(version, Blocks::File { file, at }, 0))
    }

    /// Reads items in memory. The first item belongs to step `first_step`.
    pub(super) fn of_memory(blocks: VecDeque<Vec<u8>>, first_step: u64) -> Self {
        Self::read(VERSION, Blocks::Memory(blocks), first_step)
    }

    const fn read(version: u32, blocks: Blocks, first_step: u64) -> Self {
        Self {
            version,
            blocks,
            block: Vec::new(),
            used: 0,
            next: None,
            next_step: first_step,
            end: None,
            is_over: false,
        }
    }

    /// Returns the reason why there are no more steps. Returns `None` while there are further
    /// steps.
    #[must_use]
    pub const fn end(&self) -> Option<End> {
        self.end
    }

    /// Returns the next step, or `None` if there are no more steps.
    pub(super) fn next_step(&mut self) -> Result<Option<Step>, RecordingError> {
        let action = loop {
            match self.next_item()? {
                None => return Ok(None),
                Some(Item::Start(start)) => break Action::Start(start),
                Some(Item::Input(input)) => break Action::Input(input),
                Some(Item::Answer(_) | Item::Outcome(..)) => {
                    return Err(self.malformed(Malformed("a result belongs to no call")));
                }
                // The same tape may contain another start after this end.
                Some(Item::End(_)) => {}
            }
        };
        let mut step = Step {
            number: self.next_step,
            action,
            answers: VecDeque::new(),
            outcome: None,
            node: None,
            is_cut: false,
        };
        loop {
            match self.next_item()? {
                Some(Item::Answer(answer)) => step.answers.push_back(answer),
                Some(Item::Outcome(outcome, node)) => {
                    step.outcome = Some(outcome);
                    // In another format version, a node may have other fields, and therefore
                    // another hash.
                    step.node = node.filter(|_| self.version == VERSION);
                    break;
                }
                next @ Some(Item::Start(_) | Item::Input(_) | Item::End(LastWord::Closed)) => {
                    self.next = next;
                    break;
                }
                None | Some(Item::End(LastWord::Full)) => {
                    step.is_cut = true;
                    break;
                }
            }
        }
        self.next_step += 1;
        Ok(Some(step))
    }

    fn malformed(&self, reason: Malformed) -> RecordingError {
        let step = self.next_step;
        RecordingError::Malformed { step, reason }
    }

    fn next_item(&mut self) -> Result<Option<Item>, RecordingError> {
        if let Some(item) = self.next.take() {
            return Ok(Some(item));
        }
        while self.used == self.block.len() {
            if !self.next_block()? {
                return Ok(None);
            }
        }
        let mut reader = Reader(&self.block[self.used..], self.version);
        let item = Item::decode(&mut reader).map_err(|reason| self.malformed(reason))?;
        self.used = self.block.len() - reader.0.len();
        if let Item::End(word) = item {
            self.end = Some(match word {
                LastWord::Closed => End::Closed,
                LastWord::Full => End::Full,
            });
        }
        Ok(Some(item))
    }

    /// Reads the next block. Returns false if there are no more blocks.
    fn next_block(&mut self) -> Result<bool, RecordingError> {
        if self.is_over {
            return Ok(false);
        }
        self.block.clear();
        self.used = 0;
        let end = match &mut self.blocks {
            Blocks::Memory(blocks) => match blocks.pop_front() {
                Some(block) => {
                    self.block = block;
                    None
                }
                None => Some(End::Open),
            },
            Blocks::File { file, at } => {
                let end = read_block(file, *at, &mut self.block)?;
                *at += FRAME + self.block.len() as u64;
                end
            }
        };
        let Some(end) = end else {
            self.end = None;
            return Ok(true);
        };
        self.block.clear();
        self.is_over = true;
        // If no data follows, use the end that the recording contains explicitly.
        if end == End::Open {
            self.end.get_or_insert(end);
        } else {
            self.end = Some(end);
        }
        Ok(false)
    }
}

/// The number of bytes before the items of a block: a length and a checksum.
const FRAME: u64 = 8;

/// Reads the block at the offset `at` into `block`. If there is no valid block, returns the reason.
fn read_block(file: &mut impl Read, at: u64, block: &mut Vec<u8>) -> io::Result<Option<End>> {
    let mut frame = Vec::new();
    file.by_ref().take(FRAME).read_to_end(&mut frame)?;
    if frame.is_empty() {
        return Ok(Some(End::Open));
    }
    if let Some((length, checksum)) = frame.split_first_chunk().filter(|it| it.1.len() == 4) {
        let length = u64::from(u32::from_le_bytes(*length));
        // Allocate memory only for bytes that the file really contains.
        file.by_ref().take(length).read_to_end(block)?;
        if block.len() as u64 == length {
            if crc32fast::hash(block).to_le_bytes() == checksum {
                return Ok(None);
            }
            if file.read(&mut [0])? > 0 {
                return Ok(Some(End::Damaged { at }));
            }
        }
    }
    let unused = (frame.len() + block.len()) as u64;
    Ok(Some(End::Torn { at, unused }))
}
