//! Decodes all MessagePack, with one limit on nesting.
//!
//! [`decode_named`] reads the output of `rmp_serde::to_vec_named` with a fraction of the machine code of `rmp_serde`,
//! which compiles every MessagePack type for every Rust type. It reads tokens in shared code, and compiles only the
//! form that the encoder writes for a Rust type. A struct must therefore be a map: stored formats, which write structs
//! as arrays, use [`decode`].

#[cfg(test)]
mod tests;
mod tokens;

use rmp_serde::decode::ReadRefReader;
use serde::de::{self, Deserialize, DeserializeSeed, Visitor};

pub use tokens::Error;
use tokens::{MAX_DEPTH, Reader, WireToken};

type Result<T> = std::result::Result<T, Error>;

/// Decodes the first value of `bytes`. Like `rmp_serde`, it ignores the bytes after that value.
pub fn decode_named<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T> {
    T::deserialize(&mut Reader::new(bytes))
}

/// As [`decode_named`], but bytes after the value are an error.
pub fn decode_named_exact<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> Result<T> {
    let mut reader = Reader::new(bytes);
    let value = T::deserialize(&mut reader)?;
    match reader.remaining() {
        0 => Ok(value),
        count => Err(de::Error::custom(format_args!("{count} trailing bytes"))),
    }
}

/// Decodes the first value of `bytes`, whose structs may be arrays or maps.
///
/// `T` must not contain itself through newtype variants alone, because `rmp_serde` does not count enums as nesting.
#[inline]
pub fn decode<'de, T: Deserialize<'de>>(bytes: &'de [u8]) -> std::result::Result<T, rmp_serde::decode::Error> {
    T::deserialize(&mut deserializer(bytes))
}

/// The deserializer of [`decode`], for several values in a row.
#[inline]
pub fn deserializer(bytes: &[u8]) -> rmp_serde::Deserializer<ReadRefReader<'_, [u8]>> {
    let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
    // The argument is the first depth that fails. The default of 1,024 overflows 2 MiB of stack without optimization.
    deserializer.set_max_depth(usize::from(MAX_DEPTH) + 1);
    deserializer
}

/// The elements of an array, or the entries of a map.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: u32,
}

/// An enum variant: its name alone, or a map from its name to its content.
struct Variant<'a, 'de> {
    reader: &'a mut Reader<'de>,
    has_content: bool,
}

impl<'a, 'de> Items<'a, 'de> {
    fn open(reader: &'a mut Reader<'de>, left: u32) -> Result<Self> {
        reader.descend()?;
        Ok(Self { reader, left })
    }

    fn close(self) -> Result<()> {
        self.reader.ascend();
        if self.left == 0 { Ok(()) } else { Err(de::Error::custom("an array or map has too many items")) }
    }

    fn take_one(&mut self) -> bool {
        let has_one = self.left > 0;
        self.left -= u32::from(has_one);
        has_one
    }

    /// Each item has at least one byte, so a false length cannot reserve more items than the message has bytes.
    fn size_hint(&self) -> usize {
        self.reader.remaining().min(self.left as usize)
    }
}

impl<'de> de::Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.next_token()? {
            WireToken::Nil => visitor.visit_unit(),
            WireToken::Bool(value) => visitor.visit_bool(value),
            WireToken::Unsigned(value) => visitor.visit_u64(value),
            WireToken::Signed(value) => visitor.visit_i64(value),
            WireToken::Float(value) => visitor.visit_f64(value),
            WireToken::Text(value) => visitor.visit_borrowed_str(value),
            WireToken::Bytes(value) => visitor.visit_borrowed_bytes(value),
            WireToken::Array(length) => visit_array(self, length, visitor),
            WireToken::Map(length) => visit_map(self, length, visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = self.array_length(&visitor)?;
        visit_array(self, length, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let length = self.map_length(&visitor)?;
        visit_map(self, length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_map(visitor)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let name = self.identifier(&visitor)?;
        visitor.visit_borrowed_str(name)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.take_nil() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.unit(&visitor)?;
        visitor.visit_unit()
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        let has_content = self.take_variant_map();
        self.descend()?;
        let value = visitor.visit_enum(Variant { reader: self, has_content });
        self.ascend();
        value
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let value = self.wide_integer(&visitor)?;
        visitor.visit_i128(value)
    }

    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let value = self.wide_integer(&visitor)?;
        visitor.visit_u128(value.cast_unsigned())
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 u8 u16 u32 u64 f32 f64 char str string bytes byte_buf unit ignored_any
    }
}

fn visit_array<'de, V: Visitor<'de>>(reader: &mut Reader<'de>, length: u32, visitor: V) -> Result<V::Value> {
    let mut items = Items::open(reader, length)?;
    let value = visitor.visit_seq(&mut items)?;
    items.close()?;
    Ok(value)
}

fn visit_map<'de, V: Visitor<'de>>(reader: &mut Reader<'de>, length: u32, visitor: V) -> Result<V::Value> {
    let mut items = Items::open(reader, length)?;
    let value = visitor.visit_map(&mut items)?;
    items.close()?;
    Ok(value)
}

impl<'de> de::SeqAccess<'de> for &mut Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>> {
        if self.take_one() { Ok(Some(seed.deserialize(&mut *self.reader)?)) } else { Ok(None) }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(Items::size_hint(self))
    }
}

impl<'de> de::MapAccess<'de> for &mut Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>> {
        if self.take_one() { Ok(Some(seed.deserialize(&mut *self.reader)?)) } else { Ok(None) }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value> {
        seed.deserialize(&mut *self.reader)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(Items::size_hint(self))
    }
}

impl<'a, 'de> Variant<'a, 'de> {
    fn content(self) -> Result<&'a mut Reader<'de>> {
        if self.has_content { Ok(self.reader) } else { Err(de::Error::custom("an enum variant lacks its content")) }
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self)> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        if self.has_content { <()>::deserialize(self.reader) } else { Ok(()) }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_seq(self.content()?, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        de::Deserializer::deserialize_map(self.content()?, visitor)
    }
}
