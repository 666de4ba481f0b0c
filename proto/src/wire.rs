//! Encoding and decoding of single protobuf fields.
//!
//! Owns the four kinds of fields that the schema uses: numbers, bytes, messages, and lists of
//! numbers. Rejects terms and indexes above their maximum, and node ids that are zero. Does not
//! know the messages of the schema: other modules list the fields of each message.
//!
//! The field functions of `protobuf` 3 are not used, because they pay for their ability to read
//! from a stream.

use almadia::{LogIndex, NodeId, Term};
use bytes::{Buf, BufMut, Bytes};

use crate::error::{DecodeError, Reason};

/// A protobuf message that can be encoded. The method [`put`](Self::put) lists the fields, both for
/// writing them and for calculating their length. So the calculated length always matches the
/// written bytes.
pub(crate) trait Fields {
    /// Adds the fields of this message to `sink`, in the order in which they are encoded. Omits
    /// fields that are not set.
    fn put(&self, sink: &mut impl Sink);

    /// Returns the length of the encoded message in bytes.
    fn len(&self) -> usize {
        let mut length = Length(0);
        self.put(&mut length);
        length.0
    }
}

/// A destination for encoded fields. Some sinks write the fields, and others only count their
/// bytes.
pub(crate) trait Sink {
    /// Adds the head of a field, which consists of the field number and the wire type. Then adds
    /// `number`, which is the value of the field or the length of the bytes that follow.
    fn head(&mut self, head: u32, number: u64);

    /// Adds a number without a head, for a packed list.
    fn varint(&mut self, number: u64);

    fn raw(&mut self, bytes: &[u8]);

    /// Adds a field that contains a number. Omits the field if the number is zero.
    #[inline(always)]
    fn uint(&mut self, number: u32, value: u64) {
        if value != 0 {
            self.head(number << 3 | VARINT, value);
        }
    }

    /// Adds the head and the length of a field that contains `len` bytes. The caller must then add
    /// these bytes.
    #[inline(always)]
    fn begin(&mut self, number: u32, len: usize) {
        self.head(number << 3 | LENGTH_DELIMITED, len as u64);
    }

    /// Adds a field that contains bytes. Omits the field if there are no bytes.
    #[inline(always)]
    fn bytes(&mut self, number: u32, bytes: &[u8]) {
        if !bytes.is_empty() {
            self.begin(number, bytes.len());
            self.raw(bytes);
        }
    }

    /// Adds a field that contains a payload. Omits the field if the payload is empty. A sink can
    /// share the memory of the payload instead of copying it.
    #[inline(always)]
    fn payload(&mut self, number: u32, payload: &Bytes) {
        self.bytes(number, payload);
    }

    /// Adds a field that contains a message, even if none of the fields in this message is set.
    #[inline(always)]
    fn message(&mut self, number: u32, message: &impl Fields)
    where
        Self: Sized,
    {
        self.begin(number, message.len());
        message.put(self);
    }

    /// Adds a packed list of numbers: one head for the whole list, and then all numbers. Omits an
    /// empty list.
    fn packed(&mut self, number: u32, ids: &[NodeId]) {
        if !ids.is_empty() {
            self.begin(number, ids.iter().map(|id| varint_len(id.get())).sum());
            for id in ids {
                self.varint(id.get());
            }
        }
    }
}

const VARINT: u32 = 0;
const FIXED_64: u32 = 1;
const LENGTH_DELIMITED: u32 = 2;
const START_GROUP: u32 = 3;
const END_GROUP: u32 = 4;
const FIXED_32: u32 = 5;

/// A sink that only counts the bytes of the encoded fields.
#[derive(Default)]
pub(crate) struct Length(pub(crate) usize);

impl Sink for Length {
    #[inline(always)]
    fn head(&mut self, head: u32, number: u64) {
        self.0 += varint_len(u64::from(head)) + varint_len(number);
    }

    #[inline(always)]
    fn varint(&mut self, number: u64) {
        self.0 += varint_len(number);
    }

    #[inline(always)]
    fn raw(&mut self, bytes: &[u8]) {
        self.0 += bytes.len();
    }

    /// Calculates the length of the inner message only once. The default implementation would do
    /// this twice: first for the length field, and then again when it adds the fields of the
    /// message.
    #[inline(always)]
    fn message(&mut self, number: u32, message: &impl Fields) {
        let len = message.len();
        self.begin(number, len);
        self.0 += len;
    }
}

/// A sink that writes the encoded fields to `buf`. Collects small pieces before it writes them,
/// because most buffers check their capacity at every call.
pub(crate) struct Writer<'a, B> {
    buf: &'a mut B,
    gathered: [u8; GATHERED_BYTES],
    len: usize,
}

/// The maximum length of an encoded number, in bytes.
const MAX_VARINT_LEN: usize = 10;
/// The maximum length of a head and the number after it, in bytes. In this schema, a head has at
/// most two bytes.
const MAX_HEAD_LEN: usize = 2 + MAX_VARINT_LEN;
const GATHERED_BYTES: usize = 256;

impl<'a, B: BufMut> Writer<'a, B> {
    /// Writes all fields of a message.
    pub(crate) fn write(fields: &impl Fields, buf: &'a mut B) {
        let mut writer = Self::new(buf);
        fields.put(&mut writer);
        writer.flush();
    }

    /// Creates a writer. At the end, the caller must call `flush`, because the writer collects
    /// small pieces.
    pub(crate) const fn new(buf: &'a mut B) -> Self {
        Self {
            buf,
            gathered: [0; GATHERED_BYTES],
            len: 0,
        }
    }

    pub(crate) fn flush(&mut self) {
        self.buf.put_slice(&self.gathered[..self.len]);
        self.len = 0;
    }

    /// Writes the collected bytes, and returns the buffer, which then contains everything.
    pub(crate) fn flushed(&mut self) -> &B {
        self.flush();
        self.buf
    }

    /// Returns the next `LEN` free bytes of `gathered`. If there are fewer, flushes first.
    #[inline(always)]
    fn room<const LEN: usize>(&mut self) -> &mut [u8; LEN] {
        if self.len > GATHERED_BYTES - LEN {
            self.flush();
        }
        let room = self.gathered[self.len..].first_chunk_mut();
        room.expect("a flush makes room")
    }
}

impl<B: BufMut> Sink for Writer<'_, B> {
    #[inline(always)]
    fn head(&mut self, head: u32, number: u64) {
        let room = self.room::<MAX_HEAD_LEN>();
        let begin = put_varint(room, 0, u64::from(head));
        let end = put_varint(room, begin, number);
        self.len += end;
    }

    #[inline(always)]
    fn varint(&mut self, number: u64) {
        let len = put_varint(self.room::<MAX_VARINT_LEN>(), 0, number);
        self.len += len;
    }

    #[inline(always)]
    fn raw(&mut self, bytes: &[u8]) {
        match self.gathered.get_mut(self.len..self.len + bytes.len()) {
            Some(room) => {
                room.copy_from_slice(bytes);
                self.len += bytes.len();
            }
            None => {
                self.flush();
                self.buf.put_slice(bytes);
            }
        }
    }
}

/// Encodes a number as a protobuf varint, with seven bits per byte. Writes it to `room` from
/// position `at` on, and returns the position after it.
#[inline(always)]
fn put_varint<const LEN: usize>(room: &mut [u8; LEN], mut at: usize, mut number: u64) -> usize {
    while number >= 0x80 {
        room[at] = number as u8 | 0x80;
        number >>= 7;
        at += 1;
    }
    room[at] = number as u8;
    at + 1
}

/// Returns the length of a number as a protobuf varint, in bytes. A varint has seven bits per byte,
/// and zero needs one byte.
#[inline(always)]
pub(crate) const fn varint_len(value: u64) -> usize {
    // (bits + 6) / 7, for at least one bit, without a division by seven.
    let bits = 64 - (value | 1).leading_zeros();
    (bits as usize * 9 + 64) / 64
}

/// The names of a protobuf message and its fields, for error messages.
pub(crate) struct Schema {
    pub(crate) message: &'static str,
    /// The names of the fields, in the order of their numbers. The first field has the number 1.
    pub(crate) fields: &'static [&'static str],
}

/// Returns the head of a field that contains one number. A head consists of the field number and
/// the wire type.
pub(crate) const fn number(field: u32) -> u32 {
    field << 3 | VARINT
}

/// Returns the head of a field that contains bytes, a message, or a packed list of numbers. A head
/// consists of the field number and the wire type.
pub(crate) const fn delimited(field: u32) -> u32 {
    field << 3 | LENGTH_DELIMITED
}

/// The maximum depth of nested groups, an obsolete kind of protobuf field. The schema uses no
/// groups, so only invalid or hostile input contains them. The limit prevents a stack overflow.
const MAX_DEPTH: usize = 16;

/// A range of the input. It is cheap to copy.
#[derive(Clone, Copy, Default)]
pub(crate) struct Part {
    start: usize,
    end: usize,
}

impl Part {
    #[inline(always)]
    pub(crate) fn of(self, bytes: &Bytes) -> &[u8] {
        &bytes[self.start..self.end]
    }

    pub(crate) const fn is_empty(self) -> bool {
        self.start == self.end
    }

    /// Returns the bytes of the input that are in this range. The result shares the memory of the
    /// input, so this method increments a reference count.
    #[inline(always)]
    pub(crate) fn share(self, bytes: &Bytes) -> Bytes {
        bytes.slice(self.start..self.end)
    }

    /// Returns the same bytes as [`share`](Self::share), but moves the memory of the input out of
    /// `bytes` instead of sharing it. This is faster, because it does not change a reference count.
    #[inline(always)]
    pub(crate) fn take(self, bytes: &mut Bytes) -> Bytes {
        if self.is_empty() {
            return Bytes::new();
        }
        bytes.truncate(self.end);
        bytes.advance(self.start);
        core::mem::take(bytes)
    }
}

/// A reader for the fields of one message, in the order of the input.
///
/// The functions for rare cases are not inlined. They take the reader by value, and return the
/// changed reader or its new position. If they took `&mut self`, the compiler would have to keep
/// the position in memory. This way, it can keep the position in registers, which is faster.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    bytes: &'a Bytes,
    /// The unread rest of the current message.
    rest: &'a [u8],
    /// The end of the current message in `bytes`.
    end: usize,
    /// The number of bytes from the start of the current field to `end`. So `end - begun` is the
    /// offset of the field in the input. For example, if `end` is 10 and `begun` is 4, the field
    /// begins at offset 6.
    begun: usize,
    head: u32,
    schema: &'static Schema,
}

impl<'a> Reader<'a> {
    /// Creates a reader for all of `bytes`.
    pub(crate) fn new(bytes: &'a Bytes, schema: &'static Schema) -> Self {
        let all = Part {
            start: 0,
            end: bytes.len(),
        };
        Self::of_part(bytes, all, schema)
    }

    /// Creates a reader for a part of `bytes`.
    pub(crate) fn of_part(bytes: &'a Bytes, part: Part, schema: &'static Schema) -> Self {
        let rest = part.of(bytes);
        Self {
            bytes,
            rest,
            end: part.end,
            begun: rest.len(),
            head: 0,
            schema,
        }
    }

    /// Returns whether the next field begins with `head`. If so, also reads this head. A head
    /// consists of the field number and the wire type, and `head` must be encoded in one byte.
    ///
    /// Call this method first if you expect a certain field, because it is faster than
    /// [`next`](Self::next). `next` accepts fields in any order.
    #[inline(always)]
    pub(crate) fn begins_with(&mut self, head: u32) -> bool {
        match *self.rest {
            [first, ref rest @ ..] if u32::from(first) == head => {
                self.begun = self.rest.len();
                self.head = head;
                self.rest = rest;
                true
            }
            _ => false,
        }
    }

    /// Reads the head of the next field. Returns `None` at the end of the message.
    #[inline(always)]
    pub(crate) fn next(&mut self) -> Result<Option<u32>, DecodeError> {
        self.begun = self.rest.len();
        self.head = match *self.rest {
            [] => return Ok(None),
            // Field numbers from 1 to 15 have a head of one byte. Only one field of the schema has
            // a higher number.
            [head @ 0x08..0x80, ref rest @ ..] => {
                self.rest = rest;
                u32::from(head)
            }
            _ => {
                let (head, rest) = self.long_head()?;
                self.rest = rest;
                head
            }
        };
        Ok(Some(self.head))
    }

    #[cold]
    fn long_head(mut self) -> Result<(u32, &'a [u8]), DecodeError> {
        let head = self.varint().and_then(|head| u32::try_from(head).ok());
        match head {
            Some(head) if head >> 3 != 0 => Ok((head, self.rest)),
            Some(_) | None => Err(Self { head: 0, ..self }.error(Reason::Malformed)),
        }
    }

    /// Skips the current field, whose head the caller does not recognize. Returns an error if the
    /// field is malformed. Also returns an error if the schema contains a field with this number,
    /// because the wire type is then wrong.
    #[inline(always)]
    pub(crate) fn skip(&mut self) -> Result<(), DecodeError> {
        *self = self.skipped()?;
        Ok(())
    }

    #[cold]
    fn skipped(self) -> Result<Self, DecodeError> {
        if self.head >> 3 <= self.schema.fields.len() as u32 {
            return Err(self.error(Reason::WrongForm));
        }
        let mut after = self;
        let skipped = after.skip_within(self.head, MAX_DEPTH);
        skipped.ok_or_else(|| self.error(Reason::Malformed))?;
        Ok(after)
    }

    fn skip_within(&mut self, head: u32, depth: usize) -> Option<()> {
        match head & 7 {
            VARINT => self.varint().map(|_| ()),
            FIXED_64 => self.take(8).map(|_| ()),
            FIXED_32 => self.take(4).map(|_| ()),
            LENGTH_DELIMITED => self.delimited().map(|_| ()),
            START_GROUP if depth > 0 => loop {
                let inner = self.next().ok().flatten()?;
                if inner & 7 == END_GROUP {
                    break (inner >> 3 == head >> 3).then_some(());
                }
                self.skip_within(inner, depth - 1)?;
            },
            // The end of a group that has not begun, a group that is nested too deeply, or an
            // unknown form.
            _ => None,
        }
    }

    #[inline(always)]
    pub(crate) fn uint(&mut self) -> Result<u64, DecodeError> {
        self.varint().ok_or_else(|| self.error(Reason::Malformed))
    }

    #[inline(always)]
    pub(crate) fn bool(&mut self) -> Result<bool, DecodeError> {
        Ok(self.uint()? != 0)
    }

    #[inline(always)]
    pub(crate) fn term(&mut self) -> Result<Term, DecodeError> {
        let term = Term(self.uint()?);
        if term > Term::MAX {
            return Err(self.error(Reason::TooLarge));
        }
        Ok(term)
    }

    #[inline(always)]
    pub(crate) fn index(&mut self) -> Result<LogIndex, DecodeError> {
        let index = LogIndex(self.uint()?);
        if index > LogIndex::MAX {
            return Err(self.error(Reason::TooLarge));
        }
        Ok(index)
    }

    #[inline(always)]
    pub(crate) fn node_id(&mut self) -> Result<NodeId, DecodeError> {
        let id = self.uint()?;
        NodeId::new(id).ok_or_else(|| self.error(Reason::NoNode))
    }

    /// Reads bytes, which share the memory of the input.
    pub(crate) fn bytes(&mut self) -> Result<Bytes, DecodeError> {
        Ok(self.part()?.share(self.bytes))
    }

    /// Returns a reader for a message in another part of the input.
    pub(crate) fn within(&self, part: Part, schema: &'static Schema) -> Self {
        Self::of_part(self.bytes, part, schema)
    }

    /// Reads a field that contains bytes, and returns the position of these bytes in the input.
    #[inline(always)]
    pub(crate) fn part(&mut self) -> Result<Part, DecodeError> {
        let Some(slice) = self.delimited() else {
            return Err(self.error(Reason::Malformed));
        };
        let end = self.end - self.rest.len();
        Ok(Part {
            start: end - slice.len(),
            end,
        })
    }

    /// Returns a reader for the message that this field contains.
    #[inline(always)]
    pub(crate) fn message(&mut self, schema: &'static Schema) -> Result<Self, DecodeError> {
        let Some(rest) = self.delimited() else {
            return Err(self.error(Reason::Malformed));
        };
        Ok(Self {
            bytes: self.bytes,
            rest,
            end: self.end - self.rest.len(),
            begun: rest.len(),
            head: self.head,
            schema,
        })
    }

    /// Reads a field that contains one node id or a packed list of node ids, and adds them to
    /// `ids`.
    pub(crate) fn node_ids(&mut self, ids: &mut Vec<NodeId>) -> Result<(), DecodeError> {
        if self.head & 7 == VARINT {
            ids.push(self.node_id()?);
            return Ok(());
        }
        let mut packed = self.message(self.schema)?;
        while !packed.rest.is_empty() {
            packed.begun = packed.rest.len();
            ids.push(packed.node_id()?);
        }
        Ok(())
    }

    /// Returns the offset of the current field in the input.
    #[inline(always)]
    pub(crate) fn offset(&self) -> usize {
        self.end - self.begun
    }

    /// Creates an error about the current field.
    #[cold]
    pub(crate) fn error(self, reason: Reason) -> DecodeError {
        let index = (self.head >> 3).wrapping_sub(1) as usize;
        let field = self.schema.fields.get(index);
        let field = field.copied().unwrap_or(self.schema.message);
        DecodeError::new(field, self.offset(), reason)
    }

    /// Reads a protobuf varint, a number with seven bits per byte. Returns `None` if the input ends
    /// within the number, or if the number has more than 64 bits.
    #[inline(always)]
    fn varint(&mut self) -> Option<u64> {
        match *self.rest {
            [first, ref rest @ ..] if first < 0x80 => {
                self.rest = rest;
                Some(u64::from(first))
            }
            _ => self.long_varint(),
        }
    }

    #[inline(always)]
    fn long_varint(&mut self) -> Option<u64> {
        if let Some(next) = self.rest.first_chunk() {
            let next = u64::from_le_bytes(*next);
            // The last byte of a number is the first byte whose highest bit is not set.
            let ends = !next & 0x8080_8080_8080_8080;
            if ends != 0 {
                let up_to_end = ends ^ (ends - 1);
                self.rest = &self.rest[ends.trailing_zeros() as usize / 8 + 1..];
                return Some(joined(next & up_to_end));
            }
        }
        let (number, len) = varint_by_bytes(self.rest);
        self.rest = self.rest.get(len..)?;
        Some(number)
    }

    /// Reads a length, and returns that number of bytes. Returns `None` if the input contains fewer
    /// bytes.
    #[inline(always)]
    fn delimited(&mut self) -> Option<&'a [u8]> {
        let len = self.varint()?;
        self.take(usize::try_from(len).ok()?)
    }

    #[inline(always)]
    fn take(&mut self, len: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(taken)
    }
}

/// Decodes a protobuf varint one byte at a time, and returns the number and its length in bytes.
///
/// If the input ends within the number, or if the number has more than 64 bits, the returned length
/// is `usize::MAX`. The function does not return an `Option` of both values, because this would
/// need three words. Only two words can be returned in registers.
#[inline(never)]
fn varint_by_bytes(bytes: &[u8]) -> (u64, usize) {
    let mut number = 0;
    for (at, &byte) in bytes.iter().take(MAX_VARINT_LEN).enumerate() {
        number |= u64::from(byte & 0x7f) << (7 * at);
        if byte < 0x80 {
            // The tenth byte has room for one bit.
            let fits = at < MAX_VARINT_LEN - 1 || byte <= 1;
            return (number, if fits { at + 1 } else { usize::MAX });
        }
    }
    (0, usize::MAX)
}

/// Decodes a protobuf varint of up to eight bytes, which `bytes` contains in little-endian order.
///
/// Each byte contains seven bits of the number. The function removes the eighth bit of each byte,
/// and joins the other bits in three steps. It first forms pairs of bytes, then groups of four
/// bytes, and then the number.
#[inline(always)]
const fn joined(bytes: u64) -> u64 {
    let bytes = bytes & 0x7f7f_7f7f_7f7f_7f7f;
    let pairs = (bytes & 0x007f_007f_007f_007f) | (bytes & 0x7f00_7f00_7f00_7f00) >> 1;
    let fours = (pairs & 0x0000_3fff_0000_3fff) | (pairs & 0x3fff_0000_3fff_0000) >> 2;
    (fours & 0x0fff_ffff) | (fours >> 32) << 28
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads numbers of all lengths, each followed by other bytes. If enough bytes follow, the
    /// reader reads eight bytes at once. Otherwise it reads one byte at a time.
    #[test]
    fn numbers_are_read_as_they_were_written() {
        let powers = (0..64).map(|bits| 1_u64 << bits);
        let numbers = powers.flat_map(|power| [power - 1, power, power + 1, power ^ u64::MAX]);
        let schema = &Schema {
            message: "Number",
            fields: &[],
        };
        for number in numbers {
            for (following, byte) in [(0, 0), (1, 0xff), (5, 0), (12, 0xff), (12, 0)] {
                let mut room = [byte; MAX_VARINT_LEN + 12];
                let len = put_varint(&mut room, 0, number);
                assert_eq!(len, varint_len(number));
                let bytes = Bytes::copy_from_slice(&room[..len + following]);
                let mut reader = Reader::new(&bytes, schema);
                assert_eq!(reader.varint(), Some(number));
                assert_eq!(reader.rest.len(), following);
            }
        }
    }
}
