//! The protobuf wire format: bytes to numbered fields, and back.

/// What a step gives, or why the bytes or the value are not what they should be.
pub(super) type Outcome<T> = Result<T, &'static str>;

/// A field's value as it stands on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WireValue<'a> {
    /// Integers and booleans.
    Varint(u64),
    /// Doubles, as bits.
    Fixed64(u64),
    /// Floats; nothing in Kubernetes has one.
    Fixed32,
    /// Text, bytes, messages.
    Bytes(&'a [u8]),
}

/// Reads the fields of a message in turn.
pub(super) struct FieldReader<'a> {
    rest: &'a [u8],
}

impl<'a> FieldReader<'a> {
    /// Over the bytes of one message.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// The next field's number and value; `None` at the end.
    pub fn field(&mut self) -> Result<Option<(u64, WireValue<'a>)>, &'static str> {
        if self.rest.is_empty() {
            return Ok(None);
        }
        let key = self.varint()?;
        let value = match key & 7 {
            0 => WireValue::Varint(self.varint()?),
            1 => WireValue::Fixed64(self.take(8)?.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte))),
            2 => {
                let length = usize::try_from(self.varint()?).map_err(|_| CUT)?;
                WireValue::Bytes(self.take(length)?)
            }
            5 => self.take(4).map(|_| WireValue::Fixed32)?,
            _ => return Err("a field has an unknown wire type"),
        };
        Ok(Some((key >> 3, value)))
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], &'static str> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(CUT)?;
        self.rest = rest;
        Ok(taken)
    }

    fn varint(&mut self) -> Result<u64, &'static str> {
        let mut number = 0;
        for shift in (0..64).step_by(7) {
            let (byte, rest) = self.rest.split_first().ok_or(CUT)?;
            self.rest = rest;
            number |= u64::from(byte & 0x7f) << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err("a varint is longer than ten bytes")
    }
}

const CUT: &str = "unexpected end of the message";

/// Bytes that must be text.
pub(super) fn text(bytes: &[u8]) -> Result<&str, &'static str> {
    std::str::from_utf8(bytes).map_err(|_| "a string is not valid UTF-8")
}

/// Writes the fields of a message.
#[derive(Default)]
pub(super) struct FieldWriter {
    /// What is written so far.
    pub out: Vec<u8>,
}

impl FieldWriter {
    /// An integer or a boolean.
    pub fn varint(&mut self, number: u64, value: u64) {
        self.number(number << 3);
        self.number(value);
    }

    /// A double, as bits.
    pub fn fixed64(&mut self, number: u64, bits: u64) {
        self.number(number << 3 | 1);
        self.out.extend_from_slice(&bits.to_le_bytes());
    }

    /// Text or bytes.
    pub fn bytes(&mut self, number: u64, bytes: &[u8]) {
        self.head(number, bytes.len());
        self.out.extend_from_slice(bytes);
    }

    /// What comes before that many bytes, which the caller adds.
    pub fn head(&mut self, number: u64, length: usize) {
        self.number(number << 3 | 2);
        self.number(length as u64);
    }

    /// Begins a message, and returns the offset of its content for [`Self::close`].
    pub fn open(&mut self, number: u64) -> usize {
        self.head(number, 0);
        self.out.len()
    }

    /// Sets the length of the message that begins at `start`. A length of several bytes moves the content.
    pub fn close(&mut self, start: usize) {
        let end = self.out.len();
        let length = end - start;
        let mut first = (length & 0x7f) as u8;
        if length > 0x7f {
            first |= 0x80;
            self.number((length >> 7) as u64);
            let added = self.out.len() - end;
            self.out.split_at_mut(start).1.rotate_right(added);
        }
        if let Some(byte) = self.out.get_mut(start - 1) {
            *byte = first;
        }
    }

    fn number(&mut self, mut value: u64) {
        while let Some(byte) = u8::try_from(value & 0x7f).ok().filter(|_| value > 0x7f) {
            self.out.push(byte | 0x80);
            value >>= 7;
        }
        self.out.push(u8::try_from(value).unwrap_or_default());
    }
}
