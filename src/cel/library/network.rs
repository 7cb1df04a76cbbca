//! Kubernetes' IP address and CIDR libraries. Zones and IPv4-mapped IPv6 addresses are rejected.

use std::any::Any;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::operands::{one_pass, opaque, size, text, two_passes, value};
use crate::budget::traversal_cost;
use crate::error::EvalError;
use crate::formats::address::{parse_address, parse_prefix};
use crate::formats::quoting::quote;
use crate::function::Param::{Bool, Int};
use crate::function::{CallContext, EvalResult, Implementation, Overload, Param};
use crate::value::{Opaque, Value};

const IP_TYPE: &str = "net.IP";
const CIDR_TYPE: &str = "net.CIDR";
const IP: Param = Param::Opaque(IP_TYPE);
const CIDR: Param = Param::Opaque(CIDR_TYPE);
const STRING: Param = Param::String;

pub const OVERLOADS: &[Overload] = &[
    Overload::global("ip", "string_to_ip", &[STRING], IP, |_, operands| ip(operands, 0).map(Value::opaque))
        .cost(one_pass),
    Overload::global("isIP", "is_ip", &[STRING], Bool, |_, operands| Ok(ip(operands, 0).is_ok().into())).cost(one_pass),
    Overload::global("ip.isCanonical", "ip_is_canonical", &[STRING], Bool, is_canonical).cost(two_passes),
    Overload::global("string", "ip_to_string", &[IP], STRING, |_, operands| Ok(ip(operands, 0)?.to_string().into())),
    Overload::member("family", "ip_family", &[IP], Int, family),
    test("isUnspecified", "ip_is_unspecified", |_, operands| Ok(ip(operands, 0)?.is_unspecified().into())),
    test("isLoopback", "ip_is_loopback", |_, operands| Ok(ip(operands, 0)?.is_loopback().into())),
    test("isLinkLocalMulticast", "ip_is_link_local_multicast", is_link_local_multicast),
    test("isLinkLocalUnicast", "ip_is_link_local_unicast", |_, operands| Ok(is_link_local(ip(operands, 0)?).into())),
    test("isGlobalUnicast", "ip_is_global_unicast", is_global_unicast),
    Overload::global("cidr", "string_to_cidr", &[STRING], CIDR, |_, operands| cidr(operands, 0).map(Value::opaque))
        .cost(one_pass),
    Overload::global("isCIDR", "is_cidr", &[STRING], Bool, is_cidr).cost(one_pass),
    Overload::global("string", "cidr_to_string", &[CIDR], STRING, cidr_to_string),
    Overload::member("ip", "cidr_ip", &[CIDR], IP, |_, operands| Ok(Value::opaque(cidr(operands, 0)?.address))),
    Overload::member("prefixLength", "cidr_prefix_length", &[CIDR], Int, prefix_length),
    Overload::member("masked", "cidr_masked", &[CIDR], CIDR, masked),
    Overload::member("containsIP", "cidr_contains_ip_string", &[CIDR, STRING], Bool, contains_ip).cost(contains_cost),
    Overload::member("containsIP", "cidr_contains_ip_ip", &[CIDR, IP], Bool, contains_ip).cost(contains_cost),
    Overload::member("containsCIDR", "cidr_contains_cidr_string", &[CIDR, STRING], Bool, contains_cidr)
        .cost(contains_cidr_cost),
    Overload::member("containsCIDR", "cidr_contains_cidr", &[CIDR; 2], Bool, contains_cidr).cost(contains_cidr_cost),
];

/// An address with a prefix length. Bits beyond the prefix may be set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Prefix {
    address: IpAddr,
    bits: u8,
}

impl Prefix {
    /// Clears the bits of `address` that are beyond this prefix's length.
    fn mask(self, address: IpAddr) -> IpAddr {
        let bits = u32::from(self.bits);
        match address {
            IpAddr::V4(v4) => Ipv4Addr::from_bits(v4.to_bits() & !u32::MAX.unbounded_shr(bits)).into(),
            IpAddr::V6(v6) => Ipv6Addr::from_bits(v6.to_bits() & !u128::MAX.unbounded_shr(bits)).into(),
        }
    }

    fn contains(self, address: IpAddr) -> bool {
        self.mask(self.address) == self.mask(address)
    }
}

impl Opaque for IpAddr {
    fn type_name(&self) -> &'static str {
        IP_TYPE
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }

    fn size(&self) -> u64 {
        if self.is_ipv4() { 4 } else { 16 }
    }
}

impl Opaque for Prefix {
    fn type_name(&self) -> &'static str {
        CIDR_TYPE
    }

    fn equals(&self, other: &dyn Opaque) -> bool {
        (other as &dyn Any).downcast_ref() == Some(self)
    }

    fn size(&self) -> u64 {
        self.bits.div_ceil(8).into()
    }
}

const fn test(name: &'static str, id: &'static str, call: Implementation) -> Overload {
    Overload::member(name, id, &[IP], Bool, call)
}

/// Returns an operand that is an address or the text of one.
fn ip(operands: &[Value<'_>], at: usize) -> Result<IpAddr, EvalError> {
    let Some(text) = value(operands, at)?.as_str() else { return opaque(operands, at).copied() };
    Err(EvalError::new(match parse_address(text) {
        Err(error) => format!("IP Address {} parse error during conversion from string: {error}", quote(text)),
        Ok((_, true)) => format!("IP address {} with zone value is not allowed", quote(text)),
        Ok((address, _)) if is_mapped(address) => mapped_error(text),
        Ok((address, _)) => return Ok(address),
    }))
}

/// Returns an operand that is a CIDR or the text of one.
fn cidr(operands: &[Value<'_>], at: usize) -> Result<Prefix, EvalError> {
    const FAILED: &str = "network address parse error during conversion from string";
    let Some(text) = value(operands, at)?.as_str() else { return opaque(operands, at).copied() };
    Err(EvalError::new(match parse_prefix(text) {
        // Kubernetes wraps this error twice.
        Err(error) => format!("{FAILED}: {FAILED}: {error}"),
        Ok((address, _)) if is_mapped(address) => format!("{FAILED}: {}", mapped_error(text)),
        Ok((address, bits)) => return Ok(Prefix { address, bits }),
    }))
}

fn is_canonical<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let written: &str = text(operands, 0)?;
    Ok((ip(operands, 0)?.to_string() == written).into())
}

fn family<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Int(if ip(operands, 0)?.is_ipv4() { 4 } else { 6 }))
}

fn is_link_local_multicast<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Bool(match ip(operands, 0)? {
        IpAddr::V4(v4) => matches!(v4.octets(), [224, 0, 0, _]),
        IpAddr::V6(v6) => matches!(v6.segments(), [first, ..] if first & 0xff0f == 0xff02),
    }))
}

/// As in Go, private addresses count as global.
fn is_global_unicast<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let address = ip(operands, 0)?;
    let is_local = address.is_unspecified() || address.is_loopback() || is_link_local(address);
    Ok(Value::Bool(!is_local && !address.is_multicast() && address != Ipv4Addr::BROADCAST))
}

fn is_cidr<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    Ok(cidr(operands, 0).is_ok().into())
}

fn cidr_to_string<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let Prefix { address, bits } = cidr(operands, 0)?;
    Ok(format!("{address}/{bits}").into())
}

fn prefix_length<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    Ok(Value::Int(cidr(operands, 0)?.bits.into()))
}

fn masked<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let prefix = cidr(operands, 0)?;
    Ok(Value::opaque(Prefix { address: prefix.mask(prefix.address), ..prefix }))
}

fn contains_ip<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    // Kubernetes drops the parse error here.
    let address = ip(operands, 1).map_err(|_| EvalError::no_such_overload())?;
    Ok(cidr(operands, 0)?.contains(address).into())
}

fn contains_cidr<'a>(_: &mut CallContext<'_>, operands: &[Value<'a>]) -> EvalResult<'a> {
    let outer = cidr(operands, 0)?;
    let inner = cidr(operands, 1)?;
    Ok((outer.bits <= inner.bits && outer.contains(inner.address)).into())
}

fn contains_cost(operands: &[Value<'_>]) -> u64 {
    let parsing = if text(operands, 1).is_ok() { traversal_cost(size(operands, 1)) } else { 0 };
    two_passes(operands) + parsing
}

fn contains_cidr_cost(operands: &[Value<'_>]) -> u64 {
    contains_cost(operands) + one_pass(operands) + 1
}

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    }
}

fn is_mapped(address: IpAddr) -> bool {
    address.to_canonical() != address
}

fn mapped_error(text: &str) -> String {
    format!("IPv4-mapped IPv6 address {} is not allowed", quote(text))
}
