//! `ipFamilyPolicy`, `ipFamilies` and `clusterIPs` of a service, from what it asks for and the families that the cluster has.

use serde_json::Value;

use shoal_kube::json::{at, list, text};
use shoal_kube::status::Cause;
use shoal_model::{IpFamily, IpRanges};

const SINGLE: &str = "SingleStack";
const REQUIRE: &str = "RequireDualStack";

/// The three fields, as texts: what is malformed stays, for validation to refuse.
#[derive(Debug, PartialEq, Eq)]
pub struct IpStack {
    policy: String,
    /// `ipFamilies`.
    pub families: Vec<String>,
    /// `clusterIPs`; fewer than families where some are still to be allocated.
    pub addresses: Vec<String>,
}

impl IpStack {
    /// Completes policy and families of a spec; `old` is null for a new service.
    pub fn settle(old: &Value, spec: &Value, cluster: IpRanges) -> Result<Self, Cause> {
        let (old, mut new) = (Self::read(old), Self::read(spec));
        // What an older release has let pass holds up no change of something else.
        if old == new && !new.families.is_empty() {
            return Ok(new);
        }
        // Endpoints of such a service are made by hand, and may be of any family.
        let is_free = new.is_headless() && at(spec, "/selector").as_object().is_none_or(serde_json::Map::is_empty);
        if new.policy.is_empty() {
            new.policy.push_str(if is_free { REQUIRE } else { SINGLE });
        }
        new.follow(&old)?;
        let implied = new.addresses.iter().skip(new.families.len()).filter_map(|ip| ip.parse().ok());
        new.families.extend(implied.map(|ip| IpFamily::of(ip).name().to_owned()));
        if new.families.is_empty() {
            new.families.push(cluster.primary().family().name().to_owned());
        }
        new.fit(|family| is_free || cluster.of(family).is_some())?;
        Ok(new)
    }

    /// Whether the service has no address, and wants none.
    pub fn is_headless(&self) -> bool {
        self.addresses.first().is_some_and(|first| first == "None")
    }

    /// Puts the fields into a spec.
    pub fn write(self, spec: &mut Value) {
        // `clusterIPs` without `clusterIP` is for validation to refuse.
        let is_new = list(spec, "/clusterIPs").is_empty();
        let Some(spec) = spec.as_object_mut() else { return };
        if let Some(first) = self.addresses.first().filter(|_| is_new) {
            spec.insert("clusterIP".into(), first.as_str().into());
        }
        spec.insert("clusterIPs".into(), self.addresses.into());
        spec.insert("ipFamilies".into(), self.families.into());
        spec.insert("ipFamilyPolicy".into(), self.policy.into());
    }

    fn read(spec: &Value) -> Self {
        Self {
            policy: text(spec, "/ipFamilyPolicy").to_owned(),
            families: texts(spec, "/ipFamilies"),
            addresses: addresses(spec),
        }
    }

    /// The secondary address is released by the policy `SingleStack`, and by nothing else.
    fn follow(&mut self, old: &Self) -> Result<(), Cause> {
        if self.policy == SINGLE {
            for (new, old) in [(&mut self.families, &old.families), (&mut self.addresses, &old.addresses)] {
                if new == old {
                    new.truncate(1);
                }
            }
        } else if (1..old.families.len()).contains(&self.families.len()) {
            return Err(self.refusal("must be 'SingleStack' to release the secondary IP family"));
        } else if old.addresses.starts_with(&self.addresses) {
            self.addresses.clone_from(&old.addresses);
        }
        Ok(())
    }

    /// Refuses families that there are not, and adds the second one where the policy wants it.
    fn fit(&mut self, has: impl Fn(IpFamily) -> bool) -> Result<(), Cause> {
        if self.policy == SINGLE && self.families.len() > 1 {
            return Err(
                self.refusal("must be 'RequireDualStack' or 'PreferDualStack' when multiple IP families are specified")
            );
        }
        if self.policy == REQUIRE && !IpFamily::ALL.into_iter().all(&has) {
            return Err(self.refusal("this cluster is not configured for dual-stack services"));
        }
        for (nth, name) in self.families.iter().enumerate() {
            if IpFamily::parse(name).is_some_and(|family| !has(family)) {
                let field = format!("spec.ipFamilies[{nth}]");
                return Err(Cause::invalid(field, &name.as_str().into(), "not configured on this cluster"));
            }
        }
        if let [only] = &*self.families
            && self.policy != SINGLE
        {
            let second = IpFamily::parse(only).map(IpFamily::other).filter(|family| has(*family));
            self.families.extend(second.map(|family| family.name().to_owned()));
        }
        Ok(())
    }

    fn refusal(&self, why: &str) -> Cause {
        Cause::invalid("spec.ipFamilyPolicy", &self.policy.as_str().into(), why)
    }
}

/// `clusterIPs` of a spec, or else `clusterIP`.
pub fn addresses(spec: &Value) -> Vec<String> {
    let (all, one) = (texts(spec, "/clusterIPs"), text(spec, "/clusterIP"));
    if all.is_empty() && !one.is_empty() { vec![one.to_owned()] } else { all }
}

fn texts(spec: &Value, pointer: &str) -> Vec<String> {
    list(spec, pointer).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const DUAL: &str = "10.96.0.0/16,fd00::/112";

    fn check(cluster: &str, old: &Value, spec: Value, expect: Option<&str>) {
        let stack = IpStack::settle(old, &spec, cluster.parse().unwrap()).ok();
        let found = stack.map(|stack| [stack.families, stack.addresses].concat().join(" "));
        assert_eq!(found.as_deref(), expect, "{spec}");
    }

    #[test]
    fn a_new_service_gets_the_families_of_its_policy_that_the_cluster_has() {
        let new = |cluster, spec, expect| check(cluster, &Value::Null, spec, expect);
        new(DUAL, json!({}), Some("IPv4"));
        new("fd00::/112", json!({}), Some("IPv6"));
        new("fd00::/112", json!({ "ipFamilyPolicy": "PreferDualStack" }), Some("IPv6"));
        new("fd00::/112", json!({ "ipFamilyPolicy": REQUIRE }), None);
        new("fd00::/112", json!({ "clusterIP": "None" }), Some("IPv6 IPv4 None"));
        new(DUAL, json!({ "ipFamilyPolicy": "PreferDualStack" }), Some("IPv4 IPv6"));
        new(DUAL, json!({ "ipFamilyPolicy": REQUIRE, "clusterIP": "fd00::9" }), Some("IPv6 IPv4 fd00::9"));
        new(DUAL, json!({ "ipFamilies": ["IPv4", "IPv6"] }), None);
    }

    #[test]
    fn only_single_stack_releases_the_second_address() {
        let old = json!({ "ipFamilyPolicy": REQUIRE, "ipFamilies": ["IPv4", "IPv6"], "clusterIPs": ["10.96.0.9", "fd00::9"] });
        for (field, value, expect) in [
            ("ipFamilyPolicy", json!(SINGLE), Some("IPv4 10.96.0.9")),
            ("ipFamilies", json!(["IPv4"]), None),
            ("clusterIPs", json!(["10.96.0.9"]), Some("IPv4 IPv6 10.96.0.9 fd00::9")),
        ] {
            let mut new = old.clone();
            new[field] = value;
            check(DUAL, &old, new, expect);
        }
    }
}
