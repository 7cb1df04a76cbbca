//! The search, with its shortcuts and caches, against an enumeration of all choices.

use rand::{RngExt as _, SeedableRng as _};
use rand_chacha::ChaCha12Rng;

use super::*;

const CLUSTERS: u64 = 100;
/// The claims of one cluster are allocated one after another.
const CLAIMS: usize = 3;
const COUNTER: u32 = 4;

struct Device {
    model: u32,
    numa: u32,
    /// Its use of the shared counter.
    size: u32,
    is_used: bool,
}

struct Alternative {
    model: Option<u32>,
    /// `None` for all matching devices.
    count: Option<usize>,
}

struct Claim {
    requests: Vec<Vec<Alternative>>,
    /// Whether the NUMA nodes must be equal or distinct, and the first request to which that applies.
    constraint: Option<(bool, usize)>,
}

/// The positions of a request, of its alternative and of a device.
type Choice = Vec<(usize, usize, usize)>;

#[test]
fn search_finds_the_first_solution_of_an_exhaustive_search() {
    let mut solved = 0;
    for seed in 0..CLUSTERS {
        let mut rng = ChaCha12Rng::seed_from_u64(seed);
        let mut devices: Vec<_> = (0..7).map(|_| Device::random(&mut rng)).collect();
        let mut cluster = cluster(&["a"]);
        let counters = json!({ "sharedCounters": [{ "name": "card", "counters": memory(COUNTER) }] });
        cluster.put(slice("a", &devices.iter().enumerate().map(Device::to_json).collect(), &counters));
        for name in (0..CLAIMS).map(|nth| format!("p{nth}")) {
            let claim = Claim::random(&mut rng);
            let pod = add(&mut cluster, &name, &claim.to_json());
            cluster.settle(&[&Scheduler]);
            cluster.remove(&pod);
            let choice = claim.first_solution(&devices, 0, &Choice::new()).unwrap_or_default();
            let expected: Vec<_> = choice.iter().map(|(request, sub, at)| format!("r{request}/s{sub}=d{at}")).collect();
            assert_eq!(allocated(&cluster, &name), expected.join(" "), "seed {seed}: {}", claim.to_json());
            solved += usize::from(!choice.is_empty());
            for (_, _, at) in choice {
                devices[at].is_used = true;
            }
        }
    }
    assert!((50..250).contains(&solved), "the cases have both results: {solved} solved");
}

impl Device {
    fn random(rng: &mut ChaCha12Rng) -> Self {
        let size = if rng.random_bool(0.3) { rng.random_range(1..=3) } else { 0 };
        Self { model: rng.random_range(0..2), numa: rng.random_range(0..3), size, is_used: false }
    }

    fn to_json((at, device): (usize, &Self)) -> Value {
        let attributes = json!({ "model": { "int": device.model }, "numa": { "int": device.numa } });
        let consumes = (device.size > 0).then(|| json!([{ "counterSet": "card", "counters": memory(device.size) }]));
        json!({ "name": format!("d{at}"), "attributes": attributes, "consumesCounters": consumes })
    }
}

impl Claim {
    fn random(rng: &mut ChaCha12Rng) -> Self {
        let alternative = |rng: &mut ChaCha12Rng| Alternative {
            model: rng.random_bool(0.6).then(|| rng.random_range(0..2)),
            count: rng.random_bool(0.9).then(|| rng.random_range(1..=2)),
        };
        let count = rng.random_range(1..=3);
        let requests = (0..count).map(|_| (0..rng.random_range(1..=2)).map(|_| alternative(rng)).collect()).collect();
        Self { requests, constraint: rng.random_bool(0.5).then(|| (rng.random(), rng.random_range(0..count))) }
    }

    fn to_json(&self) -> Value {
        let subrequest = |(at, one): (usize, &Alternative)| {
            let selectors = one.model.map(|model| cel(&format!("device.attributes['{DRIVER}'].model == {model}")));
            json!({
                "name": format!("s{at}"), "deviceClassName": "gpu", "selectors": selectors, "count": one.count,
                "allocationMode": if one.count.is_some() { "ExactCount" } else { "All" },
            })
        };
        let requests = self.requests.iter().enumerate().map(|(at, all)| {
            json!({ "name": format!("r{at}"), "firstAvailable": all.iter().enumerate().map(subrequest).collect::<Value>() })
        });
        let constraints = self.constraint.map(|(is_match, first)| {
            let names: Vec<_> = (first..self.requests.len()).map(|at| format!("r{at}")).collect();
            let field = if is_match { "matchAttribute" } else { "distinctAttribute" };
            json!([{ "requests": names, field: format!("{DRIVER}/numa") }])
        });
        json!({ "requests": requests.collect::<Value>(), "constraints": constraints })
    }

    fn first_solution(&self, devices: &[Device], request: usize, chosen: &Choice) -> Option<Choice> {
        if !self.is_valid(devices, chosen) {
            return None;
        }
        let Some(alternatives) = self.requests.get(request) else { return Some(chosen.clone()) };
        alternatives.iter().enumerate().find_map(|(sub, one)| {
            let is_selected = |at: &usize| one.model.is_none_or(|model| devices[*at].model == model);
            let selected: Vec<_> = (0..devices.len()).filter(is_selected).collect();
            combinations(&selected, one.count.unwrap_or(selected.len().max(1))).into_iter().find_map(|picked| {
                let more = picked.into_iter().map(|at| (request, sub, at));
                self.first_solution(devices, request + 1, &chosen.iter().copied().chain(more).collect())
            })
        })
    }

    fn is_valid(&self, devices: &[Device], chosen: &Choice) -> bool {
        let holders = |at: usize| chosen.iter().filter(|one| one.2 == at).count() + usize::from(devices[at].is_used);
        let size: u32 = (0..devices.len()).filter(|at| holders(*at) > 0).map(|at| devices[at].size).sum();
        let is_constrained = self.constraint.is_none_or(|(is_match, first)| {
            let values: Vec<_> = chosen.iter().filter(|one| one.0 >= first).map(|one| devices[one.2].numa).collect();
            (0..values.len()).all(|at| values[..at].iter().all(|other| (*other == values[at]) == is_match))
        });
        (0..devices.len()).all(|at| holders(at) <= 1) && size <= COUNTER && is_constrained
    }
}

/// In lexicographic order.
fn combinations(items: &[usize], count: usize) -> Vec<Vec<usize>> {
    if count == 0 {
        return vec![Vec::new()];
    }
    let starting_at = |at: usize| {
        combinations(&items[at + 1..], count - 1).into_iter().map(move |rest| [vec![items[at]], rest].concat())
    };
    (0..items.len()).flat_map(starting_at).collect()
}

fn memory(amount: u32) -> Value {
    json!({ "memory": { "value": amount.to_string() } })
}
