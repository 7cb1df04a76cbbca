//! The work of every controller, and of a preview, grows linearly with the size of an object.
//!
//! Work is the CPU time of the test's thread, which other processes do not add to. It is compared only with itself. A
//! result above the limit is measured again, and the minimum counts. Each controller is measured separately, so that
//! the linear work of the others does not hide a quadratic loop.
//!
//! `SHOAL_GROWTH_ITEMS` sets the smaller size. `scripts/soak growth` uses a larger one, which also finds quadratic
//! loops with a small constant.

pub(super) mod objects;

use std::collections::{BTreeMap, BTreeSet};
use std::hint::black_box;
use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use serde_json::Value;

use self::objects::{Build, ROWS};
use super::{START, TestCluster};
use crate::Cluster;
use crate::apiextensions::Definitions;
use crate::networking::ingress_class::OwnIngressClass;
use crate::preview::Preview;
use shoal_kube::json::text;
use shoal_kube::object::Object;
use shoal_kube::{default, validate};
use shoal_model::ObjectKey;
use shoal_plan::cluster::cloud::CloudProvider;
use shoal_plan::{Controller, Snapshot};

/// How much more work ten times as many items may cost. Sorted maps cost up to 17 times as much, a quadratic loop 100.
const MAX_GROWTH: f64 = 25.0;
const MAX_MEASUREMENTS: usize = 8;
/// Enough for a workload to get its pods, and for these to be scheduled.
const ROUNDS: usize = 8;

/// CPU time by controller or stage.
#[derive(Default)]
struct Work(BTreeMap<&'static str, Duration>);

impl Work {
    fn time<T>(&mut self, part: &'static str, run: impl FnOnce() -> T) -> T {
        let start = thread_time();
        let result = black_box(run());
        *self.0.entry(part).or_default() += thread_time().saturating_sub(start);
        result
    }

    fn lower_to(&mut self, other: Self) {
        for (part, time) in other.0 {
            let least = self.0.entry(part).or_insert(time);
            *least = time.min(*least);
        }
    }

    /// The part that has grown most since `small`, and its growth.
    fn worst_growth(&self, small: &Self) -> (&'static str, f64) {
        // The time of a part that does almost nothing is mostly noise.
        let floor = small.0.values().sum::<Duration>() / 20;
        let growths = self.0.iter().map(|(part, time)| (*part, time.div_duration_f64(small.0[part].max(floor))));
        growths.max_by(|a, b| a.1.total_cmp(&b.1)).unwrap()
    }
}

fn thread_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).unwrap().into()
}

fn all_controllers() -> Vec<Box<dyn Controller>> {
    crate::controllers(&Cluster {
        ca_pem: String::new(),
        api_address: [10, 0, 0, 1].into(),
        api_port: 6443,
        api_service_ip: None,
        dns_service_ip: Some([10, 96, 0, 10].into()),
        balancer_pools: Vec::new(),
        service_range: "10.96.0.0/16".parse().unwrap(),
        cloud: CloudProvider::BuiltIn,
    })
}

fn start() -> TestCluster {
    let mut cluster = TestCluster::new();
    for body in objects::background() {
        cluster.put(body);
    }
    cluster.settle(&[&Definitions, &OwnIngressClass]);
    cluster
}

fn with_defaults(mut body: Value, snapshot: &Snapshot) -> (ObjectKey, Value) {
    let catalog = snapshot.catalog().current();
    let resource = catalog.by_kind(text(&body, "/apiVersion"), text(&body, "/kind")).unwrap();
    if resource.custom().is_none() {
        default::apply(resource, &mut body);
    }
    (resource.key("default", text(&body, "/metadata/name")), body)
}

fn validation_errors(key: &ObjectKey, body: &Value, snapshot: &Snapshot) -> Vec<String> {
    let causes = validate::create(snapshot.catalog().current().of_key(key).unwrap(), body);
    causes.iter().map(|cause| format!("{key}: {cause:?}")).collect()
}

/// Lets each controller react once to the changes since the last round.
fn run_round(cluster: &mut TestCluster, controllers: &[Box<dyn Controller>], work: &mut Work) {
    let changed = std::mem::take(&mut cluster.changed);
    for controller in controllers {
        let snapshot = &cluster.snapshot;
        let plans = work.time(controller.name(), || {
            let followed: Vec<&Object> =
                changed.iter().map(|one| &**one).filter(|one| controller.follows().covers(one)).collect();
            let marked = followed.iter().flat_map(|object| controller.marks(object, snapshot));
            let keys: BTreeSet<ObjectKey> = marked.chain(controller.wakes(&followed, snapshot)).collect();
            let keys: Vec<ObjectKey> = keys.into_iter().collect();
            controller.reconcile_batch(&keys, snapshot, START, &mut cluster.rng)
        });
        for plan in plans {
            work.time("projections", || plan.unwrap().commands.into_iter().all(|command| cluster.apply(command)));
        }
    }
}

fn measure(bodies: Vec<Value>) -> Work {
    let mut work = Work::default();
    let mut cluster = start();
    let objects: Vec<_> = bodies.into_iter().map(|body| with_defaults(body, &cluster.snapshot)).collect();
    let preview = work.time("preview", || Preview::of(&cluster.snapshot, objects.clone(), START, &mut cluster.rng));
    assert!(preview.settled);
    let controllers = all_controllers();
    for controller in &controllers {
        controller.prepare(&mut cluster.snapshot);
    }
    for (key, body) in objects {
        // An object may exceed a limit for new input, as one that an earlier release has stored.
        work.time("validation", || validation_errors(&key, &body, &cluster.snapshot));
        work.time("projections", || cluster.put(body));
    }
    for _ in 0..ROUNDS {
        if !cluster.changed.is_empty() {
            run_round(&mut cluster, &controllers, &mut work);
        }
    }
    work
}

fn growth(build: Build, size: usize) -> (&'static str, f64) {
    let mut small = Work::default();
    let mut large = Work::default();
    // The first run also initializes static tables, which would hide growth.
    small.lower_to(measure(build(size)));
    for attempt in 0..MAX_MEASUREMENTS {
        small.lower_to(measure(build(size)));
        large.lower_to(measure(build(size * 10)));
        let (_, growth) = large.worst_growth(&small);
        // Noise does not triple a minimum of three.
        if growth <= MAX_GROWTH || attempt >= 2 && growth > 3.0 * MAX_GROWTH {
            break;
        }
    }
    large.worst_growth(&small)
}

#[test]
fn controllers_and_previews_cost_linear_work() {
    let items: usize = std::env::var("SHOAL_GROWTH_ITEMS").map_or(50, |items| items.parse().unwrap());
    let mut faults = Vec::new();
    for (name, percent, build) in ROWS {
        let (part, growth) = growth(*build, (items * percent / 100).max(1));
        if growth > MAX_GROWTH {
            faults.push(format!("{name}: {growth:.1} times the work in {part}"));
        }
    }
    assert!(faults.is_empty(), "ten times the items cost:\n{}", faults.join("\n"));
}

#[test]
fn measured_objects_are_valid() {
    let snapshot = start().snapshot;
    let objects = ROWS.iter().flat_map(|(_, _, build)| build(20)).map(|body| with_defaults(body, &snapshot));
    let errors: Vec<String> = objects.flat_map(|(key, body)| validation_errors(&key, &body, &snapshot)).collect();
    assert!(errors.is_empty(), "{}", errors.join("\n"));
}
