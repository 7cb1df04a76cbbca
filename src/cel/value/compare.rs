//! Equality and order.

use std::cmp::Ordering;

use super::Value;
use crate::budget::{Meter, VALUE_SIZE};
use crate::error::EvalError;
use crate::time::SECONDS_MIN;

impl Value<'_> {
    /// CEL's `==`. Values of different types are unequal, except numbers.
    pub fn equals(&self, other: &Self, meter: &mut Meter) -> Result<bool, EvalError> {
        meter.work(VALUE_SIZE + self.byte_len().min(other.byte_len()) / 8)?;
        if matches!(self, Self::Bytes(_)) || matches!(other, Self::Bytes(_)) {
            // An item or field of bytes was decoded from base64 for this comparison.
            meter.work(self.byte_len() + other.byte_len())?;
        }
        Ok(match (self, other) {
            (Self::String(left), Self::String(right)) => **left == **right,
            (Self::Int(left), Self::Int(right)) => left == right,
            (Self::Null, Self::Null) | (Self::Optional(None), Self::Optional(None)) => true,
            (Self::Null, _) | (_, Self::Null) => false,
            (Self::List(left), Self::List(right)) => left.equals(right, meter)?,
            (Self::Map(left), Self::Map(right)) => left.equals(right, meter)?,
            // Kubernetes' lists and maps with a schema refuse an operand of another type.
            (Self::List(list), _) if list.kind().is_some() => return Err(EvalError::no_such_overload()),
            (Self::Map(map), _) if map.has_schema() => return Err(EvalError::no_such_overload()),
            (Self::Struct(left), Self::Struct(right)) => {
                left.name == right.name && left.fields.equals(&right.fields, meter)?
            }
            (Self::Optional(Some(left)), Self::Optional(Some(right))) => left.equals(right, meter)?,
            (Self::Type(left), Self::Type(right)) => left == right,
            (Self::Opaque(left), Self::Opaque(right)) => {
                meter.work(left.bytes().min(right.bytes()))?;
                left.equals(&**right)
            }
            _ => self.partial_order(other) == Some(Ordering::Equal),
        })
    }

    /// The order of `<`, `<=`, `>` and `>=`.
    pub fn compare(&self, other: &Self) -> Result<Ordering, EvalError> {
        self.partial_order(other).ok_or_else(|| match (self, other) {
            (Self::Double(number), _) | (Self::Int(_) | Self::Uint(_), Self::Double(number)) if number.is_nan() => {
                EvalError::new("NaN values cannot be ordered")
            }
            (Self::Double(_), Self::Double(_)) => EvalError::new("NaN values cannot be ordered"),
            _ => EvalError::no_such_overload(),
        })
    }

    /// Whether this is the zero value of its type. Kubernetes' lists and maps with a schema never are.
    pub fn is_zero(&self) -> bool {
        match self {
            Self::Null | Self::Bool(false) | Self::Int(0) | Self::Uint(0) | Self::Duration(0) => true,
            Self::Double(number) => *number == 0.0,
            Self::String(_) | Self::Bytes(_) => self.byte_len() == 0,
            Self::Timestamp(time) => time.seconds == SECONDS_MIN && time.nanos == 0,
            Self::List(list) => list.is_empty() && list.kind().is_none(),
            Self::Map(map) => map.is_empty() && !map.has_schema(),
            Self::Struct(object) => object.fields.is_empty(),
            _ => false,
        }
    }

    fn partial_order(&self, other: &Self) -> Option<Ordering> {
        Some(match (self, other) {
            (Self::Int(left), Self::Int(right)) | (Self::Duration(left), Self::Duration(right)) => left.cmp(right),
            (Self::Uint(left), Self::Uint(right)) => left.cmp(right),
            (Self::Int(left), Self::Uint(right)) => i128::from(*left).cmp(&i128::from(*right)),
            (Self::Uint(left), Self::Int(right)) => i128::from(*left).cmp(&i128::from(*right)),
            (Self::Bool(left), Self::Bool(right)) => left.cmp(right),
            (Self::String(left), Self::String(right)) => (**left).cmp(&**right),
            (Self::Bytes(left), Self::Bytes(right)) => left.cmp(right),
            (Self::Timestamp(left), Self::Timestamp(right)) => left.unix_nanos().cmp(&right.unix_nanos()),
            // As in cel-go, an integer is rounded to the nearest double.
            _ => self.to_double()?.partial_cmp(&other.to_double()?)?,
        })
    }

    fn to_double(&self) -> Option<f64> {
        match self {
            Self::Double(number) => Some(*number),
            Self::Int(number) => Some(*number as f64),
            Self::Uint(number) => Some(*number as f64),
            _ => None,
        }
    }
}
