//! The limits on the dashboard's log-ins, which pass neither fairness nor authorization.
//!
//! Any valid token can cause a Raft write, and an anonymous client can cause a request to an OIDC issuer.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use parking_lot::Mutex;

use super::limits::host_of;
use super::user_shares::{Holder, UserShare, UserShares, too_many_requests};
use shoal_kube::status::Status;
use shoal_model::Timestamp;
use shoal_registry::identity::Identity;

/// The log-ins of one user or ServiceAccount.
pub const USER_RATE: LoginRate = LoginRate { burst: 16, interval: Duration::from_secs(1) };
/// The log-ins of a namespace's ServiceAccounts. It exceeds [`USER_RATE`], so that one cannot lock out the others.
const NAMESPACE_RATE: LoginRate = LoginRate { burst: 32, interval: Duration::from_millis(500) };
/// The OIDC code exchanges of one client address.
pub const ADDRESS_RATE: LoginRate = LoginRate { burst: 10, interval: Duration::from_secs(2) };
/// Log-ins that wait for their write. They are divided among the users like requests.
const MAX_PENDING: usize = 16;
/// The buckets of one kind.
const MAX_BUCKETS: usize = 4096;

/// The size of a token bucket, and the time in which it gains one token.
#[derive(Clone, Copy)]
pub struct LoginRate {
    pub burst: u32,
    pub interval: Duration,
}

/// The state of one node's limits.
pub struct LoginLimits {
    pending: UserShares,
    holders: TokenBuckets<Holder>,
    addresses: TokenBuckets<IpAddr>,
}

/// The time at which each bucket is full again. A key without an entry has a full bucket.
struct TokenBuckets<K>(Mutex<BTreeMap<K, Timestamp>>);

impl Default for LoginLimits {
    fn default() -> Self {
        Self {
            pending: UserShares::new(MAX_PENDING),
            holders: TokenBuckets(Mutex::default()),
            addresses: TokenBuckets(Mutex::default()),
        }
    }
}

impl LoginLimits {
    /// Admits a log-in of `user`. The caller holds the result until the session is stored.
    ///
    /// # Errors
    /// 429 if the user or its namespace logs in too often, or has too many log-ins that wait.
    pub fn admit_user(&self, user: &Identity, now: Timestamp) -> Result<UserShare, Status> {
        let share = self.pending.take(user, 1)?;
        let take_for_namespace = |name: &str| self.holders.take(Holder::Namespace(name.into()), NAMESPACE_RATE, now);
        // The user comes first, so that its rejected attempts cost the namespace nothing.
        let is_allowed = self.holders.take(Holder::User(user.user.clone()), USER_RATE, now)
            && user.account_namespace().is_none_or(take_for_namespace);
        if is_allowed { Ok(share) } else { Err(too_many_requests()) }
    }

    /// Counts an OIDC code exchange of `client`. Returns false if the client has exceeded its rate.
    pub fn admit_address(&self, client: IpAddr, now: Timestamp) -> bool {
        self.addresses.take(host_of(client), ADDRESS_RATE, now)
    }
}

impl<K: Ord> TokenBuckets<K> {
    /// Takes a token, or returns false if the bucket is empty.
    fn take(&self, key: K, rate: LoginRate, now: Timestamp) -> bool {
        let mut buckets = self.0.lock();
        if buckets.len() >= MAX_BUCKETS && !buckets.contains_key(&key) {
            buckets.retain(|_, full_at| now < *full_at);
            // Rejecting new keys instead would let a client with many addresses block all others.
            if buckets.len() >= MAX_BUCKETS {
                buckets.pop_first();
            }
        }
        let latest = now + rate.interval * rate.burst;
        let full_at = buckets.entry(key).or_insert(now);
        // The upper limit matters after the clock was set back.
        *full_at = (*full_at).clamp(now, latest);
        let next = *full_at + rate.interval;
        let has_token = next <= latest;
        if has_token {
            *full_at = next;
        }
        has_token
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Timestamp = Timestamp(1_000_000_000);

    fn count_admitted(limits: &LoginLimits, namespace: &str, account: &str, now: Timestamp) -> usize {
        let user = Identity::account(namespace, account);
        (0..100).filter(|_| limits.admit_user(&user, now).is_ok()).count()
    }

    #[test]
    fn login_rate_is_limited_for_a_service_account_and_for_its_namespace() {
        let limits = LoginLimits::default();
        for (namespace, account, now, expected) in [
            ("a", "one", START, 16),
            ("a", "two", START, 16),
            ("a", "three", START, 0),
            ("b", "one", START, 16),
            ("a", "one", START + Duration::from_secs(3), 3),
        ] {
            assert_eq!(count_admitted(&limits, namespace, account, now), expected, "{namespace}/{account} at {now}");
        }
    }

    #[test]
    fn login_bucket_refills_after_the_clock_is_set_back() {
        let limits = LoginLimits::default();
        let client = IpAddr::from([192, 0, 2, 1]);
        let earlier = Timestamp(0);
        let admitted = [START, earlier, earlier + ADDRESS_RATE.interval].map(|now| limits.admit_address(client, now));
        assert_eq!(admitted, [true, false, true]);
    }

    #[test]
    fn pending_logins_of_one_user_leave_capacity_for_others() {
        let limits = LoginLimits::default();
        let user = Identity::account("a", "one");
        let pending: Vec<_> = std::iter::from_fn(|| limits.admit_user(&user, START).ok()).collect();
        assert_eq!(pending.len(), MAX_PENDING / 4);
        assert!(limits.admit_user(&Identity::account("a", "two"), START).is_ok());
    }

    #[test]
    fn login_buckets_are_limited_and_admit_new_addresses() {
        let limits = LoginLimits::default();
        for number in 0..MAX_BUCKETS as u32 + 10 {
            assert!(limits.admit_address(IpAddr::from(number.to_be_bytes()), START));
        }
        assert_eq!(limits.addresses.0.lock().len(), MAX_BUCKETS);
    }
}
