//! The limits on requests in flight and on the memory of request bodies.
//!
//! A request counts against its client's address until its user is known, and against that user afterwards.
//! Health checks count against neither, so that an overloaded node is not also taken out of its load balancer.

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use async_trait::async_trait;
use http::Method;
use http::header::AUTHORIZATION;

use super::chain::Filter;
use super::context::RequestContext;
use super::shares::Shares;
use super::user_shares::{UserShares, too_many_requests};
use crate::request::headers::is_websocket;
use shoal_kube::decode::Limits;
use shoal_kube::status::Status;

/// Bodies are counted in units of this many bytes.
pub const BODY_UNIT_BYTES: usize = 1 << 10;
/// The low bits of an IPv6 address, which one host can choose freely.
const IPV6_HOST_BITS: u32 = 64;

/// Limits the requests that are being authenticated, and anonymous requests, by client address.
pub struct AddressLimit(pub Arc<Shares<IpAddr>>);

#[async_trait]
impl Filter for AddressLimit {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        // The user of a client certificate is known without waiting. A token can wait for its issuer's keys.
        let headers = &context.head.headers;
        let may_wait = headers.contains_key(AUTHORIZATION) || is_websocket(headers);
        if context.peer.certified.is_some() || (context.info.is_health_check() && !may_wait) {
            return Ok(());
        }
        let share = self.0.take(context.client_ip().map(host_of), 1);
        context.held.address = Some(share.ok_or_else(too_many_requests)?);
        Ok(())
    }
}

/// Returns the address under which a client is counted: an IPv4 address, or an IPv6 /64.
pub fn host_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> IPV6_HOST_BITS << IPV6_HOST_BITS).into(),
        address @ IpAddr::V4(_) => address,
    }
}

/// Limits the requests that are queued or executing, by acting user.
pub struct UserLimit(pub UserShares);

#[async_trait]
impl Filter for UserLimit {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        let user = context.user()?;
        // Anonymous clients differ only by their address.
        if user.is_unknown() {
            return Ok(());
        }
        if !context.info.is_health_check() {
            context.held.user = Some(self.0.take(user, 1)?);
        }
        context.held.address = None;
        Ok(())
    }
}

/// Reserves memory for the body of an authorized request, by acting user.
pub struct BodyLimit(pub UserShares);

#[async_trait]
impl Filter for BodyLimit {
    async fn enter(&self, context: &mut RequestContext<'_>) -> Result<(), Status> {
        if matches!(context.head.method, Method::GET | Method::HEAD) {
            return Ok(());
        }
        // A body of unknown length can be as long as any.
        let longest = Limits::REQUEST.max_bytes;
        let announced = context.head.body_bytes.and_then(|bytes| usize::try_from(bytes).ok());
        let units = announced.unwrap_or(longest).min(longest).div_ceil(BODY_UNIT_BYTES);
        context.held.body = Some(self.0.take(context.user()?, units)?);
        Ok(())
    }
}
