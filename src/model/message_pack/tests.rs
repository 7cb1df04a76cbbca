//! Compares the decoder with `rmp_serde`, whose encoder defines the wire format.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::decode_named;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Unit;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Newtype(u16);

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Choice {
    Unit,
    Newtype(Option<Newtype>),
    Tuple(i8, char),
    Struct { address: IpAddr },
    Nested(Box<Choice>),
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Tagged {
    One { count: u32 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Message {
    unit: (Unit, ()),
    choices: Vec<Choice>,
    by_port: BTreeMap<u16, Result<SocketAddr, String>>,
    wide: (i128, u128),
    floats: (f32, f64),
    bytes: Bytes,
    digest: [u8; 4],
    path: PathBuf,
    timeout: Option<Duration>,
    object: Value,
    #[serde(flatten)]
    tagged: Tagged,
}

fn message() -> Message {
    let choices = vec![
        Choice::Unit,
        Choice::Newtype(None),
        Choice::Newtype(Some(Newtype(300))),
        Choice::Tuple(-100, 'é'),
        Choice::Nested(Box::new(Choice::Struct { address: "fd00::1".parse().unwrap() })),
    ];
    Message {
        unit: (Unit, ()),
        choices,
        by_port: [(80, Ok("10.0.0.1:80".parse().unwrap())), (443, Err("down".to_owned()))].into(),
        wide: (i128::MIN, u128::MAX),
        floats: (0.1, -1e300),
        bytes: Bytes::from_static(b"\xff\x00"),
        digest: [0xc0, 0x81, 0, 255],
        path: "/var/lib".into(),
        timeout: Some(Duration::from_millis(1500)),
        object: json!({ "a": [null, true, false, -1, 1.5, {}] }),
        tagged: Tagged::One { count: 7 },
    }
}

fn encode(value: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec_named(value).unwrap()
}

fn assert_round_trip<T: Serialize + DeserializeOwned + PartialEq + Debug>(value: T) {
    assert_eq!(decode_named::<T>(&encode(&value)).unwrap(), value);
}

#[test]
fn every_shape_of_serde_round_trips() {
    assert_round_trip(message());
}

#[test]
fn every_width_round_trips() {
    for bits in 0..64 {
        assert_round_trip([(1u64 << bits) - 1, 1 << bits, u64::MAX]);
        assert_round_trip([-1i64 << bits, (-1i64 << bits).saturating_sub(1)]);
    }
    for length in [0, 15, 16, 31, 32, 255, 256, 65_535, 65_536] {
        assert_round_trip("x".repeat(length));
        assert_round_trip(Bytes::from(vec![1; length]));
        assert_round_trip(vec![true; length]);
        assert_round_trip((0..length).map(|key| (key, key)).collect::<BTreeMap<_, _>>());
    }
}

#[test]
fn messages_of_other_versions_are_read() {
    #[derive(Debug, PartialEq, Deserialize)]
    struct Other {
        bytes: Vec<u8>,
        digest: Bytes,
        #[serde(default)]
        added: u8,
    }
    let expected = Other { bytes: vec![255, 0], digest: Bytes::from_static(b"\xc0\x81\0\xff"), added: 0 };
    assert_eq!(decode_named::<Other>(&encode(&message())).unwrap(), expected);
    let error = decode_named::<Choice>(&encode(&"Later")).unwrap_err();
    assert!(error.to_string().starts_with("unknown variant `Later`"), "{error}");
}

#[test]
fn damaged_messages_fail_or_agree_with_rmp_serde() {
    let bytes = encode(&message());
    for at in 0..bytes.len() {
        assert!(decode_named::<Message>(&bytes[..at]).is_err(), "cut at {at}");
        for byte in 0..=u8::MAX {
            let mut damaged = bytes.clone();
            damaged[at] = byte;
            if let Ok(decoded) = decode_named::<Message>(&damaged) {
                // Debug output, because NaN differs from itself.
                let expected = rmp_serde::from_slice::<Message>(&damaged).map(|value| format!("{value:?}"));
                assert_eq!(Some(format!("{decoded:?}")), expected.ok(), "{byte:#x} at {at}");
            }
        }
    }
}

#[test]
fn nesting_is_limited() {
    assert_round_trip((0..128).fold(Value::Null, |inner, _| json!([inner])));
    let arrays = decode_named::<IgnoredAny>(&[0x91].repeat(100_000)).unwrap_err();
    let variants = decode_named::<Choice>(&b"\x81\xa6Nested".repeat(100_000)).unwrap_err();
    for error in [arrays, variants] {
        assert_eq!(error.to_string(), "the message is nested more than 256 levels deep");
    }
}

#[test]
fn both_decoders_have_the_same_depth_limit() {
    for level in [&[0x91_u8][..], &[0x81, 0]] {
        for (depth, is_valid) in [(256, true), (257, false), (100_000, false)] {
            let bytes = [level.repeat(depth), vec![0]].concat();
            assert_eq!(super::decode::<IgnoredAny>(&bytes).is_ok(), is_valid, "{depth}");
            assert_eq!(decode_named::<IgnoredAny>(&bytes).is_ok(), is_valid, "{depth}");
        }
    }
}
