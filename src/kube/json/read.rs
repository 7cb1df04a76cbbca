//! Reads ordinary JSON faster than `serde_json`, which validates UTF-8 once per string and passes each value through a visitor.
//!
//! The reader reports no errors. It returns `None` for invalid input, a duplicate key or deep nesting, and the caller then
//! uses `serde_json`. Escapes and numbers other than small natural ones are decoded by `serde_json` too.

use std::borrow::Cow;

use serde_json::{Map, Value};

use super::scan::plain_length;

/// Reads a document with at most `levels` nested objects and lists.
pub fn read(bytes: &[u8], levels: usize) -> Option<Value> {
    let mut reader = Reader::new(str::from_utf8(bytes).ok()?);
    let value = reader.value(levels)?;
    reader.token().is_none().then_some(value)
}

/// A position in JSON text.
#[derive(Clone)]
pub struct Reader<'t> {
    pub(super) text: &'t str,
    pub(super) at: usize,
}

impl<'t> Reader<'t> {
    pub fn new(text: &'t str) -> Self {
        Self { text, at: 0 }
    }

    /// The number of bytes that have been read.
    pub fn position(&self) -> usize {
        self.at
    }

    /// The text after the position.
    #[inline]
    pub fn rest(&self) -> &'t [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }

    /// Advances past `expected`, or returns `None` and stays.
    #[inline]
    pub fn skip(&mut self, expected: &str) -> Option<()> {
        self.rest().starts_with(expected.as_bytes()).then(|| self.at += expected.len())
    }

    /// Reads the rest of a string whose opening quote has been read.
    #[inline]
    pub fn string(&mut self) -> Option<String> {
        let start = self.at;
        self.at += plain_length(self.rest());
        if self.next() == Some(b'"') {
            return self.text.get(start..self.at - 1).map(str::to_owned);
        }
        self.escaped_string(start)
    }

    /// Like [`Self::string`], without a copy unless the string has escapes.
    #[inline]
    pub fn borrowed_string(&mut self) -> Option<Cow<'t, str>> {
        let start = self.at;
        self.at += plain_length(self.rest());
        if self.next() == Some(b'"') {
            return self.text.get(start..self.at - 1).map(Cow::Borrowed);
        }
        self.escaped_string(start).map(Cow::Owned)
    }

    /// Advances to the next byte that is not whitespace, and returns it without reading it.
    #[inline]
    pub fn peek(&mut self) -> Option<u8> {
        let token = self.token()?;
        self.at -= 1;
        Some(token)
    }

    /// Advances past an object without whitespace whose values are all such objects. Returns its text.
    /// Keys may have no other escapes than `\"` and `\\`, so that text which passes is certain to decode.
    pub fn skip_tree(&mut self, levels: usize) -> Option<&'t [u8]> {
        let start = self.at;
        self.skip_subtree(levels)?;
        self.text.as_bytes().get(start..self.at)
    }

    fn skip_subtree(&mut self, levels: usize) -> Option<()> {
        let levels = levels.checked_sub(1)?;
        if self.skip("{}").is_some() {
            return Some(());
        }
        self.skip("{\"")?;
        loop {
            self.at += plain_length(self.rest());
            if self.skip("\":").is_none() {
                self.skip("\\\"").or_else(|| self.skip("\\\\"))?;
                continue;
            }
            if levels == 0 || self.skip("{}").is_none() {
                self.skip_subtree(levels)?;
            }
            if self.skip(",\"").is_none() {
                return self.skip("}");
            }
        }
    }

    /// Advances past an object or a list that is known to be valid.
    pub fn skip_nested(&mut self) -> Option<()> {
        let mut depth = matches!(self.next()?, b'{' | b'[').then_some(1_usize)?;
        while depth > 0 {
            match self.next()? {
                b'"' => self.skip_string()?,
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }
        }
        Some(())
    }

    /// Reads a value with at most `levels` nested objects and lists. Most values are strings, which are not worth a call.
    #[inline]
    pub fn value(&mut self, levels: usize) -> Option<Value> {
        match self.token()? {
            b'"' => self.string().map(Value::String),
            first => self.other_value(first, levels),
        }
    }

    #[inline(never)]
    fn other_value(&mut self, first: u8, levels: usize) -> Option<Value> {
        match first {
            b'{' if levels > 0 => self.object_with(|reader, _| reader.value(levels - 1).map(Some)).map(Value::Object),
            b'[' if levels > 0 => self.list_with(|reader| reader.value(levels - 1)).map(Value::Array),
            b'{' | b'[' => None,
            b't' => self.skip("rue").map(|()| Value::Bool(true)),
            b'f' => self.skip("alse").map(|()| Value::Bool(false)),
            b'n' => self.skip("ull").map(|()| Value::Null),
            _ => self.number(),
        }
    }

    /// Reads the rest of an object whose bracket has been read. `read` reads the value of a field, or omits the field.
    #[inline]
    pub fn object_with(
        &mut self,
        mut read: impl FnMut(&mut Self, &str) -> Option<Option<Value>>,
    ) -> Option<Map<String, Value>> {
        let mut fields = Map::new();
        let mut token = self.token()?;
        if token == b'}' {
            return Some(fields);
        }
        while token == b'"' {
            let key = self.string()?;
            self.token().filter(|token| *token == b':')?;
            if let Some(value) = read(self, &key)?
                && fields.insert(key, value).is_some()
            {
                return None;
            }
            match self.token()? {
                b',' => token = self.token()?,
                last => return (last == b'}').then_some(fields),
            }
        }
        None
    }

    /// Reads the rest of a list whose bracket has been read.
    #[inline]
    pub fn list_with(&mut self, mut read: impl FnMut(&mut Self) -> Option<Value>) -> Option<Vec<Value>> {
        let mut items = Vec::new();
        if self.token()? == b']' {
            return Some(items);
        }
        self.at -= 1;
        loop {
            items.push(read(self)?);
            match self.token()? {
                b',' => {}
                last => return (last == b']').then_some(items),
            }
        }
    }

    /// Reads a number whose first byte has been read.
    fn number(&mut self) -> Option<Value> {
        let start = self.at - 1;
        let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        self.at += self.rest().iter().take_while(is_part).count();
        let text = self.text.get(start..self.at)?;
        // Rust also accepts a plus sign and leading zeros.
        let natural = text.parse::<u64>().ok().filter(|_| text == "0" || !text.starts_with(['0', '+']));
        natural.map(Value::from).or_else(|| serde_json::from_str(text).ok().map(Value::Number))
    }

    #[cold]
    fn escaped_string(&mut self, start: usize) -> Option<String> {
        self.at = start;
        self.skip_string()?;
        serde_json::from_str(self.text.get(start.checked_sub(1)?..self.at)?).ok()
    }

    #[inline]
    pub(super) fn skip_string(&mut self) -> Option<()> {
        loop {
            self.at += plain_length(self.rest());
            match self.next()? {
                b'"' => return Some(()),
                b'\\' => self.at += 1,
                _ => return None,
            }
        }
    }

    /// Reads the next byte that is not whitespace.
    #[inline]
    pub fn token(&mut self) -> Option<u8> {
        loop {
            let byte = self.next()?;
            if !matches!(byte, b' ' | b'\n' | b'\r' | b'\t') {
                return Some(byte);
            }
        }
    }

    #[inline]
    fn next(&mut self) -> Option<u8> {
        let byte = *self.text.as_bytes().get(self.at)?;
        self.at += 1;
        Some(byte)
    }
}
