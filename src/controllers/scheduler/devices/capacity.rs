//! Consumable capacity: how much of a device a request takes under the device's request policies.

use std::collections::BTreeMap;

use k8s_openapi::api::resource::v1::{CapacityRequestPolicyRange, Device, DeviceCapacity};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity as WireQuantity;

use shoal_model::Quantity;
use shoal_model::quantity::Family;

/// A quantity with the notation in which it is written to an allocation.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Amount {
    pub nano: i128,
    family: Family,
}

/// The use of one capacity of a device.
#[derive(Debug, Clone, Copy)]
pub(super) struct Consumption<'d> {
    pub name: &'d str,
    pub amount: Amount,
    /// The whole capacity, in nano units.
    pub total: i128,
}

impl Amount {
    /// Every quantity of a readable object parses.
    pub fn of(quantity: &WireQuantity) -> Self {
        let parsed = Quantity::parse_with_family(&quantity.0);
        parsed.map_or_else(Self::default, |(quantity, family)| Self { nano: quantity.nano, family })
    }

    pub fn to_wire(self) -> WireQuantity {
        WireQuantity(Quantity { nano: self.nano }.format(self.family))
    }
}

/// What a request consumes of each capacity of a device. `None` if even an unused device cannot satisfy it.
pub(super) fn consumption<'d>(
    device: &'d Device,
    requested: &BTreeMap<String, Amount>,
) -> Option<Vec<Consumption<'d>>> {
    let has = |name: &String| device.capacity.as_ref().is_some_and(|all| all.contains_key(name));
    if !requested.keys().all(has) {
        return None;
    }
    let consume = |(name, capacity): (&'d String, &'d DeviceCapacity)| {
        let amount = round_up(capacity, requested.get(name).copied())?;
        let total = Amount::of(&capacity.value).nano;
        (0..=total).contains(&amount.nano).then_some(Consumption { name, amount, total })
    };
    device.capacity.iter().flatten().map(consume).collect()
}

/// A request that omits a capacity takes the policy's default, or else all of it.
fn round_up(capacity: &DeviceCapacity, requested: Option<Amount>) -> Option<Amount> {
    let policy = capacity.request_policy.as_ref();
    let Some(requested) = requested else {
        return Some(Amount::of(policy.and_then(|policy| policy.default.as_ref()).unwrap_or(&capacity.value)));
    };
    if let Some(range) = policy.and_then(|policy| policy.valid_range.as_ref()) {
        return round_up_in_range(range, requested);
    }
    match policy.and_then(|policy| policy.valid_values.as_deref()) {
        None | Some([]) => Some(requested),
        // Validation requires ascending order.
        Some(values) => values.iter().map(Amount::of).find(|value| value.nano >= requested.nano),
    }
}

fn round_up_in_range(range: &CapacityRequestPolicyRange, requested: Amount) -> Option<Amount> {
    let min = Amount::of(&range.min);
    let rounded = match range.step.as_ref().map(Amount::of).filter(|step| step.nano > 0) {
        _ if requested.nano < min.nano => min,
        Some(step) => {
            let steps = (requested.nano - min.nano + step.nano - 1) / step.nano;
            Amount { nano: min.nano + steps * step.nano, ..step }
        }
        None => requested,
    };
    range.max.as_ref().is_none_or(|max| rounded.nano <= Amount::of(max).nano).then_some(rounded)
}
