//! Capacity that is divided among users, and among ServiceAccounts by namespace first.
//!
//! A user with the `edit` role can create any number of ServiceAccounts. Together they get no more than one user.

use std::sync::Arc;

use super::shares::{Share, Shares};
use shoal_kube::status::{Reason, Status};
use shoal_registry::identity::Identity;

/// The key under which capacity is counted.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Holder {
    /// One user or ServiceAccount.
    User(Arc<str>),
    /// All ServiceAccounts of a namespace.
    Namespace(Arc<str>),
}

/// Reserved capacity. Dropping it releases the capacity.
pub type UserShare = Share<Holder>;

/// A limit on requests, body bytes or streams.
#[derive(Clone)]
pub struct UserShares(Arc<Shares<Holder>>);

impl UserShares {
    /// Creates a limit of `capacity` units.
    pub fn new(capacity: usize) -> Self {
        Self(Shares::new(capacity))
    }

    /// Reserves `units` for `user`.
    ///
    /// # Errors
    /// 429 if the user or its namespace would hold more than stays free.
    pub fn take(&self, user: &Identity, units: usize) -> Result<UserShare, Status> {
        let namespace = user.account_namespace().map(|namespace| Holder::Namespace(namespace.into()));
        self.0.take_in_group(namespace, Some(Holder::User(Arc::clone(&user.user))), units).ok_or_else(too_many_requests)
    }
}

/// 429 with `Retry-After`.
pub fn too_many_requests() -> Status {
    let mut status = Status::new(Reason::TooManyRequests, "Too many requests, please try again later.");
    status.retry_after_seconds = Some(1);
    status
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exhaust(shares: &UserShares, user: &Identity) -> Vec<UserShare> {
        std::iter::from_fn(|| shares.take(user, 1).ok()).collect()
    }

    #[test]
    fn the_service_accounts_of_a_namespace_share_one_half() {
        let shares = UserShares::new(64);
        let account = |index| Identity::account("a", &format!("bot-{index}"));
        let held: Vec<_> = (0..40).map(|index| exhaust(&shares, &account(index))).collect();
        let counts: Vec<usize> = held.iter().map(Vec::len).collect();
        assert_eq!(counts[..3], [16, 8, 4], "each leaves capacity for its namespace's other accounts");
        assert_eq!(counts.iter().sum::<usize>(), 32);
        assert_eq!(exhaust(&shares, &Identity::account("b", "bot")).len(), 8);
        assert_eq!(exhaust(&shares, &Identity::new("a", &[])).len(), 16, "a user is not a namespace");
        drop(held);
        assert_eq!(exhaust(&shares, &account(0)).len(), 16);
    }
}
