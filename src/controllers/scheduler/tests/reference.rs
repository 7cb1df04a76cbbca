//! The rules of the default profile once more, slowly: on plain JSON, node by node and pod by pod, with no code of the engine.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use shoal_model::Quantity;

pub const REQUIRED: &str = "requiredDuringSchedulingIgnoredDuringExecution";
pub const PREFERRED: &str = "preferredDuringSchedulingIgnoredDuringExecution";
pub const HOST: &str = "kubernetes.io/hostname";
pub const ZONE: &str = "topology.kubernetes.io/zone";

pub struct Reference {
    /// Each with its pods.
    pub nodes: Vec<(Value, Vec<Value>)>,
    /// Namespaces, services and replica sets.
    pub others: Vec<Value>,
}

fn list(value: &Value) -> std::slice::Iter<'_, Value> {
    value.as_array().map_or(&[][..], Vec::as_slice).iter()
}

fn label<'v>(object: &'v Value, key: &Value) -> &'v Value {
    &object["metadata"]["labels"][key.as_str().unwrap()]
}

fn holds(expression: &Value, value: &Value) -> bool {
    let number = |value: &Value| value.as_str()?.parse::<i64>().ok();
    let among = list(&expression["values"]).any(|one| one == value);
    match expression["operator"].as_str().unwrap() {
        "In" => among,
        "NotIn" => !among,
        "Exists" => !value.is_null(),
        "DoesNotExist" => value.is_null(),
        "Gt" => number(value) > number(&expression["values"][0]),
        _ => number(value).is_some() && number(value) < number(&expression["values"][0]),
    }
}

fn has_labels(labels: &Value, object: &Value) -> bool {
    labels.as_object().into_iter().flatten().all(|(key, value)| object["metadata"]["labels"][key] == *value)
}

fn matches(selector: &Value, object: &Value) -> bool {
    !selector.is_null()
        && has_labels(&selector["matchLabels"], object)
        && list(&selector["matchExpressions"]).all(|one| holds(one, label(object, &one["key"])))
        && list(&selector["matchFields"]).all(|one| holds(one, &object["metadata"]["name"]))
}

/// Whether a rule of `owner` is about a pod with the labels of `other`.
fn labels_fit(rule: &Value, owner: &Value, other: &Value) -> bool {
    let keys = |field: &str| list(&rule[field]).filter(|key| !label(owner, key).is_null());
    matches(&rule["labelSelector"], other)
        && keys("matchLabelKeys").all(|key| label(owner, key) == label(other, key))
        && keys("mismatchLabelKeys").all(|key| label(owner, key) != label(other, key))
}

fn together(rule: &Value, one: &Value, other: &Value) -> bool {
    let domain = label(one, &rule["topologyKey"]);
    !domain.is_null() && domain == label(other, &rule["topologyKey"])
}

fn selects(pod: &Value, node: &Value) -> bool {
    let terms = &pod["spec"]["affinity"]["nodeAffinity"][REQUIRED]["nodeSelectorTerms"];
    has_labels(&pod["spec"]["nodeSelector"], node) && (terms.is_null() || list(terms).any(|term| matches(term, node)))
}

fn tolerated(pod: &Value, taint: &Value) -> bool {
    list(&pod["spec"]["tolerations"]).any(|one| {
        ["key", "effect"].iter().all(|field| one[field].is_null() || one[field] == taint[field])
            && (one["operator"] == "Exists" || one["value"] == taint["value"])
    })
}

fn untolerated(pod: &Value, node: &Value, soft: bool) -> i64 {
    let taints = list(&node["spec"]["taints"]).filter(|taint| (taint["effect"] == "PreferNoSchedule") == soft);
    taints.filter(|taint| !tolerated(pod, taint)).count() as i64
}

fn amount(list: &Value, name: &str) -> Option<i64> {
    Quantity::parse(list[name].as_str()?).map(|amount| if name == "cpu" { amount.millis() } else { amount.units() })
}

fn request(pod: &Value, name: &str, assumed: i64) -> i64 {
    let own = |container: &Value| amount(&container["resources"]["requests"], name).unwrap_or(assumed);
    let (mut sidecars, mut most) = (0, 0);
    for init in list(&pod["spec"]["initContainers"]) {
        most = most.max(sidecars + own(init));
        sidecars += if init["restartPolicy"] == "Always" { own(init) } else { 0 };
    }
    most.max(sidecars + list(&pod["spec"]["containers"]).map(own).sum::<i64>())
        + amount(&pod["spec"]["overhead"], name).unwrap_or(0)
}

/// What the pods request, what the new one does, and what the node has.
fn usage(pod: &Value, (node, pods): &(Value, Vec<Value>), name: &str, assumed: i64) -> (i64, i64, i64) {
    let taken = pods.iter().map(|pod| request(pod, name, assumed)).sum();
    (taken, request(pod, name, assumed), amount(&node["status"]["allocatable"], name).unwrap_or(0))
}

fn ports(pod: &Value) -> impl Iterator<Item = &Value> {
    list(&pod["spec"]["containers"]).flat_map(|container| list(&container["ports"]))
}

fn terms<'p>(pod: &'p Value, kind: &str, strength: &str) -> std::slice::Iter<'p, Value> {
    list(&pod["spec"]["affinity"][kind][strength])
}

fn constraints<'p>(pod: &'p Value, action: &str) -> Vec<&'p Value> {
    list(&pod["spec"]["topologySpreadConstraints"]).filter(|one| one["whenUnsatisfiable"] == action).collect()
}

fn has_keys(rules: &[&Value], node: &Value) -> bool {
    rules.iter().all(|rule| !label(node, &rule["topologyKey"]).is_null())
}

fn percent_of_most(points: Vec<i64>) -> Vec<i64> {
    let most = points.iter().copied().max().unwrap_or(0).max(1);
    points.iter().map(|points| 100 * points / most).collect()
}

impl Reference {
    /// The feasible nodes with their total scores.
    pub fn decide(&self, pod: &Value) -> BTreeMap<String, i64> {
        let hard = constraints(pod, "DoNotSchedule");
        let domains: Vec<_> = hard.iter().map(|rule| self.domains(pod, rule, &hard)).collect();
        let spreads =
            |node: &Value| hard.iter().zip(&domains).all(|(rule, domains)| Self::within_skew(pod, node, rule, domains));
        let feasible =
            self.nodes.iter().filter(|host| Self::fits(pod, host) && spreads(&host.0) && self.gets_along(pod, &host.0));
        let feasible: Vec<_> = feasible.collect();
        let each = |score: &dyn Fn(&Value) -> i64| feasible.iter().map(|host| score(&host.0)).collect::<Vec<_>>();
        let taints = percent_of_most(each(&|node| untolerated(pod, node, true)));
        let preferences = percent_of_most(each(&|node| {
            let met = terms(pod, "nodeAffinity", PREFERRED).filter(|term| matches(&term["preference"], node));
            met.map(|term| term["weight"].as_i64().unwrap()).sum()
        }));
        let spread = self.spread_scores(pod, &feasible.iter().map(|host| &host.0).collect::<Vec<_>>());
        let attraction = each(&|node| self.attraction(pod, node));
        let total = |(at, host): (usize, &&(Value, Vec<Value>))| {
            let (least, most) = (attraction.iter().min().unwrap(), attraction.iter().max().unwrap());
            let attracted = (100.0 * ((attraction[at] - least) as f64 / (most - least).max(1) as f64)) as i64;
            let own = Self::resource_scores(pod, host) + self.image_score(pod, &host.0);
            let name = host.0["metadata"]["name"].as_str().unwrap().to_owned();
            (name, 3 * (100 - taints[at]) + 2 * (preferences[at] + spread[at] + attracted) + own)
        };
        feasible.iter().enumerate().map(total).collect()
    }

    fn fits(pod: &Value, host @ (node, pods): &(Value, Vec<Value>)) -> bool {
        let cordon = json!({ "key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule" });
        let clash = |a: &Value, b: &Value| {
            (&a["hostPort"], &a["protocol"]) == (&b["hostPort"], &b["protocol"])
                && (a["hostIP"] == b["hostIP"] || a["hostIP"] == "0.0.0.0" || b["hostIP"] == "0.0.0.0")
        };
        let needs_feature = list(&pod["spec"]["containers"]).any(|one| !one["restartPolicyRules"].is_null());
        (node["spec"]["unschedulable"] != true || tolerated(pod, &cordon))
            && untolerated(pod, node, false) == 0
            && selects(pod, node)
            && !ports(pod).any(|a| pods.iter().flat_map(ports).any(|b| clash(a, b)))
            && amount(&node["status"]["allocatable"], "pods") > Some(pods.len() as i64)
            && (!needs_feature || !node["status"]["declaredFeatures"].is_null())
            && ["cpu", "memory", "ephemeral-storage", "example.com/gpu"].iter().all(|name| {
                let (taken, need, has) = usage(pod, host, name, 0);
                need == 0 || taken + need <= has
            })
    }

    fn placed(&self) -> impl Iterator<Item = (&Value, &Value)> {
        self.nodes.iter().flat_map(|(node, pods)| pods.iter().map(move |pod| (node, pod)))
    }

    fn is_about(&self, term: &Value, owner: &Value, other: &Value) -> bool {
        let namespace = &other["metadata"]["namespace"];
        let by_labels = |one: &Value| one["metadata"]["name"] == *namespace && matches(&term["namespaceSelector"], one);
        labels_fit(term, owner, other)
            && if term["namespaces"].is_null() && term["namespaceSelector"].is_null() {
                *namespace == owner["metadata"]["namespace"]
            } else {
                list(&term["namespaces"]).any(|one| one == namespace) || self.others.iter().any(by_labels)
            }
    }

    fn gets_along(&self, pod: &Value, node: &Value) -> bool {
        let required: Vec<_> = terms(pod, "podAffinity", REQUIRED).collect();
        let is_wanted = |other: &Value| required.iter().all(|term| self.is_about(term, pod, other));
        let near = |term: &&Value| self.placed().any(|(host, other)| together(term, node, host) && is_wanted(other));
        let anywhere =
            |term: &&Value| self.placed().any(|(host, other)| together(term, host, host) && is_wanted(other));
        let repels = |owner, other, host| {
            terms(owner, "podAntiAffinity", REQUIRED)
                .any(|term| together(term, node, host) && self.is_about(term, owner, other))
        };
        has_keys(&required, node)
            && (required.iter().all(near) || is_wanted(pod) && !required.iter().any(anywhere))
            && !self.placed().any(|(host, other)| repels(pod, other, host) || repels(other, pod, host))
    }

    fn attraction(&self, pod: &Value, node: &Value) -> i64 {
        let mut sum = 0;
        for (host, other) in self.placed() {
            let applies = |term: &Value, owner, about| together(term, node, host) && self.is_about(term, owner, about);
            sum += terms(other, "podAffinity", REQUIRED).filter(|term| applies(term, other, pod)).count() as i64;
            for (owner, about) in [(pod, other), (other, pod)] {
                for (kind, sign) in [("podAffinity", 1), ("podAntiAffinity", -1)] {
                    let met =
                        terms(owner, kind, PREFERRED).filter(|one| applies(&one["podAffinityTerm"], owner, about));
                    sum += met.map(|one| sign * one["weight"].as_i64().unwrap()).sum::<i64>();
                }
            }
        }
        sum
    }

    /// Matching pods by domain, on the nodes that count.
    fn domains(&self, pod: &Value, rule: &Value, needed: &[&Value]) -> BTreeMap<String, i64> {
        let is_empty =
            rule["labelSelector"] == json!({}) && list(&rule["matchLabelKeys"]).all(|key| label(pod, key).is_null());
        let counts = |other: &&Value| {
            !is_empty
                && other["metadata"]["namespace"] == pod["metadata"]["namespace"]
                && other["metadata"]["deletionTimestamp"].is_null()
                && labels_fit(rule, pod, other)
        };
        let mut domains = BTreeMap::new();
        for (node, pods) in self.nodes.iter().filter(|(node, _)| has_keys(needed, node)) {
            if (rule["nodeAffinityPolicy"] == "Ignore" || selects(pod, node))
                && (rule["nodeTaintsPolicy"] != "Honor" || untolerated(pod, node, false) == 0)
            {
                *domains.entry(label(node, &rule["topologyKey"]).to_string()).or_default() +=
                    pods.iter().filter(counts).count() as i64;
            }
        }
        domains
    }

    fn within_skew(pod: &Value, node: &Value, rule: &Value, domains: &BTreeMap<String, i64>) -> bool {
        let enough = domains.len() as i64 >= rule["minDomains"].as_i64().unwrap_or(1);
        let least = if enough { *domains.values().min().unwrap() } else { 0 };
        let here = domains.get(&label(node, &rule["topologyKey"]).to_string());
        here.is_some_and(|here| {
            here + i64::from(labels_fit(rule, pod, pod)) - least <= rule["maxSkew"].as_i64().unwrap()
        })
    }

    fn default_constraints(&self, pod: &Value) -> Vec<Value> {
        let mut labels = serde_json::Map::new();
        for one in self.others.iter().filter(|one| one["metadata"]["namespace"] == pod["metadata"]["namespace"]) {
            let selector = &one["spec"]["selector"];
            if one["kind"] == "Service" && has_labels(selector, pod) {
                labels.extend(selector.as_object().unwrap().clone());
            } else if one["metadata"]["name"] == pod["metadata"]["ownerReferences"][0]["name"] {
                labels.extend(selector["matchLabels"].as_object().unwrap().clone());
            }
        }
        let rule =
            |(key, skew)| json!({ "topologyKey": key, "maxSkew": skew, "labelSelector": { "matchLabels": labels } });
        [(HOST, 3), (ZONE, 5)].into_iter().filter(|_| !labels.is_empty()).map(rule).collect()
    }

    fn spread_scores(&self, pod: &Value, feasible: &[&Value]) -> Vec<i64> {
        let (stated, defaults) = (constraints(pod, "ScheduleAnyway"), self.default_constraints(pod));
        let rules =
            if pod["spec"]["topologySpreadConstraints"].is_null() { defaults.iter().collect() } else { stated.clone() };
        let scored: Vec<usize> = (0..feasible.len()).filter(|at| has_keys(&stated, feasible[*at])).collect();
        let mut costs: BTreeMap<usize, f64> = BTreeMap::new();
        for rule in rules {
            let (domains, domain) =
                (self.domains(pod, rule, &stated), |at: &usize| label(feasible[*at], &rule["topologyKey"]));
            let choices = scored.iter().map(|at| domain(at).to_string()).collect::<BTreeSet<_>>().len();
            for at in &scored {
                let cost = domains[&domain(at).to_string()] as f64 * (choices as f64 + 2.0).ln()
                    + (rule["maxSkew"].as_f64().unwrap() - 1.0);
                *costs.entry(*at).or_default() += if domain(at).is_null() { 0.0 } else { cost };
            }
        }
        let rounded = || costs.values().map(|cost| cost.round() as i64);
        let score = |cost: &f64| match (rounded().min().unwrap(), rounded().max().unwrap()) {
            (_, 0) => 100,
            (least, most) => 100 * (most + least - cost.round() as i64) / most,
        };
        (0..feasible.len()).map(|at| costs.get(&at).map_or(0, score)).collect()
    }

    fn resource_scores(pod: &Value, host: &(Value, Vec<Value>)) -> i64 {
        let free = |(taken, need, has): (i64, i64, i64)| (has - taken - need).max(0) * 100 / has;
        let least_allocated = (free(usage(pod, host, "cpu", 100)) + free(usage(pod, host, "memory", 200 << 20))) / 2;
        let (cpu, memory) = (usage(pod, host, "cpu", 0), usage(pod, host, "memory", 0));
        let balance = |pods: i64| {
            let [cpu, memory] =
                [cpu, memory].map(|(taken, need, has)| ((taken + pods * need) as f64 / has as f64).min(1.0));
            ((1.0 - ((cpu - memory) / 2.0).abs()) * 100.0) as i64
        };
        least_allocated + if cpu.1 + memory.1 == 0 { 0 } else { 50 + (50 + balance(1) - balance(0)) / 2 }
    }

    fn image_score(&self, pod: &Value, node: &Value) -> i64 {
        let size = |node: &Value, name: &Value| {
            list(&node["status"]["images"]).find(|one| one["names"][0] == *name)?["sizeBytes"].as_f64()
        };
        let containers: Vec<_> = list(&pod["spec"]["containers"]).chain(list(&pod["spec"]["initContainers"])).collect();
        let worth = containers.iter().filter_map(|one| {
            let bytes = size(node, &one["image"])?;
            let holders = self.nodes.iter().filter_map(|(other, _)| size(other, &one["image"])).count();
            Some((bytes * (holders as f64 / self.nodes.len() as f64)) as i64)
        });
        let (least, most) = (23 << 20, (1000 << 20) * containers.len() as i64);
        100 * (worth.sum::<i64>().clamp(least, most) - least) / (most - least)
    }
}
