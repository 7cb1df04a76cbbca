//! IP address families, and the one or two ranges of a single-stack or dual-stack network.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

use crate::cidr::{Cidr, MalformedCidr};

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum IpFamily {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

/// One range, or one of each family, the primary one first. Written with a comma between.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IpRanges {
    primary: Cidr,
    secondary: Option<Cidr>,
}

impl IpFamily {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// The family of an address.
    pub fn of(address: IpAddr) -> Self {
        if address.is_ipv4() { Self::V4 } else { Self::V6 }
    }

    /// The inverse of [`Self::name`].
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|family| family.name() == name)
    }

    /// As Kubernetes spells it.
    pub fn name(self) -> &'static str {
        match self {
            Self::V4 => "IPv4",
            Self::V6 => "IPv6",
        }
    }

    /// The other family.
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::V4 => Self::V6,
            Self::V6 => Self::V4,
        }
    }

    /// Whether the address is of this family.
    pub fn has(self, address: IpAddr) -> bool {
        Self::of(address) == self
    }

    /// The wildcard address.
    pub fn unspecified(self) -> IpAddr {
        match self {
            Self::V4 => Ipv4Addr::UNSPECIFIED.into(),
            Self::V6 => Ipv6Addr::UNSPECIFIED.into(),
        }
    }
}

impl IpRanges {
    /// `None` unless there is one range, or one of each family.
    pub fn new(ranges: &[Cidr]) -> Option<Self> {
        match *ranges {
            [primary] => Some(primary.into()),
            [primary, second] if primary.family() != second.family() => Some(Self { primary, secondary: Some(second) }),
            _ => None,
        }
    }

    /// The first range.
    pub fn primary(self) -> Cidr {
        self.primary
    }

    /// The ranges, the primary one first.
    pub fn iter(self) -> impl Iterator<Item = Cidr> + Clone {
        [self.primary].into_iter().chain(self.secondary)
    }

    /// Their families, in the same order.
    pub fn families(self) -> impl Iterator<Item = IpFamily> {
        self.iter().map(|range| range.family())
    }

    /// The range of a family.
    pub fn of(self, family: IpFamily) -> Option<Cidr> {
        self.iter().find(|range| range.family() == family)
    }

    /// Whether either range has the address.
    pub fn contains(self, address: IpAddr) -> bool {
        self.iter().any(|range| range.contains(address))
    }

    /// Whether either range shares an address with `other`.
    pub fn overlaps(self, other: Cidr) -> bool {
        self.iter().any(|range| range.overlaps(other))
    }

    /// Replaces each range for which `with` gives another one of the same family.
    #[must_use]
    pub fn replace(self, with: impl Fn(Cidr) -> Option<Cidr>) -> Self {
        let one = |old: Cidr| with(old).filter(|new| new.family() == old.family()).unwrap_or(old);
        Self { primary: one(self.primary), secondary: self.secondary.map(one) }
    }
}

impl From<Cidr> for IpRanges {
    fn from(primary: Cidr) -> Self {
        Self { primary, secondary: None }
    }
}

impl FromStr for IpRanges {
    type Err = MalformedCidr;

    fn from_str(text: &str) -> Result<Self, MalformedCidr> {
        let ranges = text.split(',').map(|range| range.trim().parse()).collect::<Result<Vec<Cidr>, _>>()?;
        Self::new(&ranges).ok_or_else(|| MalformedCidr(text.to_owned()))
    }
}

impl fmt::Display for IpRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.primary)?;
        self.secondary.map_or(Ok(()), |range| write!(f, ",{range}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_at_most_one_range_of_a_family_and_their_order_stays() {
        for text in ["10.0.0.0/8", "fd00::/48", "10.0.0.0/8,fd00::/48", "fd00::/48,10.0.0.0/8"] {
            assert_eq!(text.parse::<IpRanges>().unwrap().to_string(), text);
        }
        for text in ["", "10.0.0.0/8,", "10.0.0.0/8,11.0.0.0/8", "10.0.0.0/8,fd00::/48,fd01::/48"] {
            assert!(text.parse::<IpRanges>().is_err(), "{text}");
        }
    }
}
