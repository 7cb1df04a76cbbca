//! Priority and fairness: how many requests of each level are served at once, and which ones wait (`FlowSchema`,
//! `PriorityLevelConfiguration`).
//!
//! A level always finds the seats that are its own and that it does not lend; what others do not use it may borrow. Within a level no
//! flow may hold more seats than are left free, so that one who asks without end gets half, and whoever comes newly finds room.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Notify;

use shoal_plan::flow::{Flow, Flows, Level};

/// How long a request waits for its turn.
const PATIENCE: Duration = Duration::from_secs(15);

/// All seats, and who has them.
pub struct ConcurrencyLimit {
    all: usize,
    taken: Mutex<Taken>,
}

#[derive(Default)]
struct Taken {
    all: usize,
    /// Levels where nobody sits or waits are not in it.
    levels: BTreeMap<Arc<str>, LevelUse>,
}

#[derive(Default)]
struct LevelUse {
    held: usize,
    waiting: usize,
    /// Flows that hold nothing are not in it.
    flows: BTreeMap<String, usize>,
    /// The seats that each namespace's ServiceAccounts hold together.
    namespaces: BTreeMap<Arc<str>, usize>,
    /// Told when the first of those who wait may look again.
    turn: Arc<Notify>,
}

/// A seat; given back when dropped.
pub struct Permit {
    seats: Arc<ConcurrencyLimit>,
    flow: Flow,
    namespace: Option<Arc<str>>,
}

/// A place among those who wait; given back when dropped.
struct Waiting<'a> {
    seats: &'a ConcurrencyLimit,
    level: &'a Arc<str>,
    turn: Arc<Notify>,
}

impl ConcurrencyLimit {
    /// So many seats.
    pub fn new(all: usize) -> Arc<Self> {
        Arc::new(Self { all, taken: Mutex::default() })
    }

    /// A seat for a request, once it is its turn. `None` where too many wait, or for too long.
    ///
    /// The flows of one `namespace` together get no more seats than one flow without a namespace.
    pub async fn take(self: &Arc<Self>, flow: Flow, namespace: Option<Arc<str>>, flows: &Flows) -> Option<Permit> {
        if self.try_take(&flow, namespace.as_ref(), flows) {
            return Some(Permit { seats: Arc::clone(self), flow, namespace });
        }
        let waiting = self.wait(&flow.level)?;
        let turn = async {
            loop {
                let freed = waiting.turn.notified();
                tokio::pin!(freed);
                // From here on no seat that is given back goes unnoticed.
                freed.as_mut().enable();
                if self.try_take(&flow, namespace.as_ref(), flows) {
                    return;
                }
                freed.await;
            }
        };
        tokio::time::timeout(PATIENCE, turn).await.ok()?;
        drop(waiting);
        Some(Permit { seats: Arc::clone(self), flow, namespace })
    }

    /// Seats and requests of each level, as gauges with Kubernetes' names.
    pub fn metrics(&self, flows: &Flows) -> String {
        let (taken, mut text) = (self.taken.lock(), String::new());
        let mut gauge = |name: &str, help: &str, value: &dyn Fn(&Level) -> usize| {
            let _ = writeln!(text, "# HELP apiserver_flowcontrol_{name} {help}.");
            let _ = writeln!(text, "# TYPE apiserver_flowcontrol_{name} gauge");
            for level in flows.levels() {
                let _ =
                    writeln!(text, "apiserver_flowcontrol_{name}{{priority_level={:?}}} {}", level.name, value(level));
            }
        };
        gauge(
            "nominal_limit_seats",
            "Nominal concurrency limit of the priority level",
            &nominal_seats(flows, self.all),
        );
        gauge("current_executing_requests", "Number of requests that are executing", &|level| {
            taken.levels.get(&level.name).map_or(0, |used| used.held)
        });
        gauge("current_inqueue_requests", "Number of requests that wait in a queue", &|level| {
            taken.levels.get(&level.name).map_or(0, |used| used.waiting)
        });
        text
    }

    fn try_take(&self, flow: &Flow, namespace: Option<&Arc<str>>, flows: &Flows) -> bool {
        let mut taken = self.taken.lock();
        let free = taken.free_for(&flow.level, flows, self.all);
        let level = taken.levels.entry(Arc::clone(&flow.level.name)).or_default();
        let own = level.flows.get(&flow.of).copied().unwrap_or(0);
        // A namespace can grow until it holds as many seats as are free, and its flows divide that growth.
        let growth = |namespace| free.saturating_sub(level.namespaces.get(namespace).copied().unwrap_or(0)).div_ceil(2);
        let fits = namespace.map_or(free, growth) > own;
        if fits {
            if let Some(namespace) = namespace {
                *level.namespaces.entry(Arc::clone(namespace)).or_default() += 1;
            }
            level.held += 1;
            *level.flows.entry(flow.of.clone()).or_default() += 1;
            taken.all += 1;
        }
        fits
    }

    fn wait<'a>(&'a self, level: &'a Level) -> Option<Waiting<'a>> {
        let mut taken = self.taken.lock();
        let seats = taken.levels.entry(Arc::clone(&level.name)).or_default();
        if seats.waiting >= level.waiting {
            return None;
        }
        seats.waiting += 1;
        Some(Waiting { seats: self, level: &level.name, turn: Arc::clone(&seats.turn) })
    }
}

/// A level's own part of `all` seats.
fn nominal_seats(flows: &Flows, all: usize) -> impl Fn(&Level) -> usize {
    let shares = flows.levels().map(|one| one.shares as usize).sum::<usize>().max(1);
    move |level| (all * level.shares as usize).div_ceil(shares)
}

impl Taken {
    /// How many more seats the level may take now.
    fn free_for(&self, level: &Level, flows: &Flows, all: usize) -> usize {
        let own = nominal_seats(flows, all);
        let held = |one: &Level| self.levels.get(&one.name).map_or(0, |seats| seats.held);
        // A request has no level while the default FlowSchemas are missing, as at the first start. The levels that exist by
        // then may keep all seats, and it has no queue, so it ignores what they keep.
        let others = flows.levels().filter(|one| one.name != level.name && !level.name.is_empty());
        // What others keep for themselves, whether they use it now or not.
        let kept = |one: &Arc<Level>| (own(one) * (100 - one.lendable as usize) / 100).saturating_sub(held(one));
        let free = all.saturating_sub(self.all + others.map(kept).sum::<usize>());
        // Each level's seats are rounded up, so with a small limit the others can keep more seats than exist.
        let free = if self.all == 0 { free.max(all.min(1)) } else { free };
        let most = level.borrows.map_or(usize::MAX, |percent| own(level) + own(level) * percent as usize / 100);
        free.min(most.saturating_sub(held(level)))
    }

    fn leave(&mut self, name: &Arc<str>, change: impl FnOnce(&mut LevelUse)) {
        let Some(level) = self.levels.get_mut(name) else { return };
        change(level);
        if level.held + level.waiting == 0 {
            self.levels.remove(name);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut taken = self.seats.taken.lock();
        taken.all -= 1;
        taken.leave(&self.flow.level.name, |level| {
            level.held -= 1;
            release(&mut level.flows, &self.flow.of);
            if let Some(namespace) = &self.namespace {
                release(&mut level.namespaces, namespace);
            }
        });
        // A seat of one level may be lent to another. Who looks and finds that it is not his turn goes to the end.
        taken.levels.values().filter(|level| level.waiting > 0).for_each(|level| level.turn.notify_one());
    }
}

fn release<K: Ord>(held: &mut BTreeMap<K, usize>, holder: &K) {
    let Some(seats) = held.get_mut(holder) else { return };
    *seats -= 1;
    if *seats == 0 {
        held.remove(holder);
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.seats.taken.lock().leave(self.level, |level| level.waiting -= 1);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use shoal_kube::object::Object;
    use shoal_kube::resource::id;
    use shoal_model::{ObjectKey, Revision};
    use shoal_plan::Projection as _;

    /// Levels with their shares, what they lend, and how many may wait.
    fn levels(all: &[(&str, u32, u32, u32)]) -> Flows {
        let mut flows = Flows::default();
        for (name, shares, lendable, waiting) in all {
            let response = match waiting {
                0 => json!({ "type": "Reject" }),
                _ => json!({ "type": "Queue", "queuing": { "queues": 1, "handSize": 1, "queueLengthLimit": waiting } }),
            };
            let object: Value = json!({
                "apiVersion": "flowcontrol.apiserver.k8s.io/v1", "kind": "PriorityLevelConfiguration",
                "metadata": { "name": name, "uid": name }, "spec": { "type": "Limited", "limited": {
                    "nominalConcurrencyShares": shares, "lendablePercent": lendable, "limitResponse": response,
                } },
            });
            let key = ObjectKey::new(id::PRIORITY_LEVELS, "", name);
            flows.put(&Arc::new(Object::read(key, Revision(1), object.to_string().into())));
        }
        flows
    }

    #[tokio::test]
    async fn gauges_tell_a_levels_seats_and_how_many_are_held() {
        let (flows, limit) = (levels(&[("a", 1, 0, 0), ("b", 3, 0, 0)]), ConcurrencyLimit::new(8));
        let level = Arc::clone(flows.levels().next().unwrap());
        let _held = limit.take(Flow { level, ..Flow::of_user("u") }, None, &flows).await;
        let text = limit.metrics(&flows);
        assert!(text.contains("nominal_limit_seats{priority_level=\"b\"} 6\n"), "{text}");
        assert!(text.contains("current_executing_requests{priority_level=\"a\"} 1\n"), "{text}");
    }

    fn flow(flows: &Flows, level: &str, who: &str) -> Flow {
        let level = flows.levels().find(|one| &*one.name == level).unwrap();
        Flow { schema: "s".into(), level: Arc::clone(level), of: who.to_owned() }
    }

    async fn greedy(seats: &Arc<ConcurrencyLimit>, flows: &Flows, level: &str, who: &str) -> Vec<Permit> {
        let mut held = Vec::new();
        while let Some(seat) = seats.take(flow(flows, level, who), None, flows).await {
            held.push(seat);
        }
        held
    }

    #[tokio::test(start_paused = true)]
    async fn a_level_borrows_what_others_lend_and_finds_its_own_seats_free() {
        let flows = levels(&[("high", 50, 0, 0), ("low", 50, 80, 0)]);
        let seats = ConcurrencyLimit::new(20);
        let low: Vec<Vec<Permit>> = vec![
            greedy(&seats, &flows, "low", "a").await,
            greedy(&seats, &flows, "low", "b").await,
            greedy(&seats, &flows, "low", "c").await,
        ];
        assert_eq!(low.iter().map(Vec::len).collect::<Vec<_>>(), [5, 3, 1], "of its own 10: nothing is lent to it");
        let high = greedy(&seats, &flows, "high", "a").await;
        assert_eq!(high.len(), 6, "half of the 11 that are left, and whoever holds no more than is free gets one");
        drop(low);
        let more = greedy(&seats, &flows, "high", "b").await;
        assert_eq!(more.len(), 6, "half of the 12 that are left, 8 of which are lent to it");
        drop((high, more));
        assert!(seats.taken.lock().levels.is_empty() && seats.taken.lock().all == 0);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_without_a_level_gets_half_of_the_seats_that_are_not_held() {
        let (flows, seats) = (levels(&[("catch-all", 5, 0, 0)]), ConcurrencyLimit::new(8));
        let classified = greedy(&seats, &flows, "catch-all", "a").await;
        let mut held = Vec::new();
        while let Some(seat) = seats.take(Flow::of_user("b"), None, &flows).await {
            held.push(seat);
        }
        assert_eq!((classified.len(), held.len()), (4, 2));
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_server_with_fewer_seats_than_levels_serves_each_level() {
        let (flows, seats) = (levels(&[("a", 1, 0, 0), ("b", 1, 0, 0), ("c", 1, 0, 0)]), ConcurrencyLimit::new(2));
        for level in ["a", "b", "c"] {
            assert_eq!(greedy(&seats, &flows, level, "user").await.len(), 1, "{level}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_service_accounts_of_a_namespace_get_half_of_the_seats_together() {
        let flows = levels(&[("low", 1, 0, 0)]);
        let seats = ConcurrencyLimit::new(32);
        let mut held = Vec::new();
        for account in 0..32 {
            let flow = flow(&flows, "low", &account.to_string());
            while let Some(seat) = seats.take(flow.clone(), Some("a".into()), &flows).await {
                held.push(seat);
            }
        }
        assert_eq!(held.len(), 16);
        assert!(seats.take(flow(&flows, "low", "other"), Some("b".into()), &flows).await.is_some());
        drop(held);
        assert!(seats.taken.lock().levels.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn who_finds_no_seat_waits_for_one_where_there_is_room_to_wait() {
        let flows = levels(&[("low", 1, 0, 1)]);
        let seats = ConcurrencyLimit::new(1);
        let first = seats.take(flow(&flows, "low", "a"), None, &flows).await.unwrap();
        let waiting = seats.take(flow(&flows, "low", "b"), None, &flows);
        tokio::pin!(waiting);
        assert!(futures::poll!(&mut waiting).is_pending());
        assert!(seats.take(flow(&flows, "low", "c"), None, &flows).await.is_none(), "one waits already");
        drop(first);
        let second = waiting.await.expect("it is its turn");
        assert!(seats.take(flow(&flows, "low", "c"), None, &flows).await.is_none(), "nobody waits for ever");
        drop(second);
        assert!(seats.taken.lock().levels.is_empty());
    }
}
