//! Planted faults: a controller is wrapped, and its plans are spoilt on their way out.

use std::sync::Arc;

use rand::Rng;
use serde_json::Value;

use shoal_kube::object::{DecodeError, Object};
use shoal_kube::resource::id;
use shoal_model::{ObjectKey, Timestamp};
use shoal_plan::{Command, Controller, Follows, Plan, Snapshot};

/// A fault of one controller.
#[derive(Debug)]
pub struct PlantedFault {
    /// As `SHOAL_MUTANT` has it.
    pub name: &'static str,
    /// A part of the controller's name.
    pub(crate) controller: &'static str,
    /// Is given the plan's commands, the object that they are for, and the snapshot.
    pub(crate) spoil: fn(&mut Vec<Command>, &Object, &Snapshot),
}

/// The faults planted in the product's own code that this scenario detects.
pub const IN_PRODUCT: &[&str] = &["ignore-old-versions"];

/// One for each invariant.
pub const ALL: &[PlantedFault] = &[
    PlantedFault {
        name: "forget-uncounted-pods",
        controller: "job-controller",
        spoil: |commands, _, _| {
            overwrite(
                commands,
                "/status/uncountedTerminatedPods",
                &serde_json::json!({ "succeeded": null, "failed": null }),
            );
        },
    },
    PlantedFault { name: "free-identity-at-once", controller: "statefulset", spoil: delete_without_grace },
    PlantedFault {
        name: "miss-new-nodes",
        controller: "daemonset",
        spoil: |commands, _, _| {
            commands.retain(|one| !matches!(one, Command::Create { body, .. } if body.to_string().contains("idle")));
        },
    },
    PlantedFault {
        name: "overstate-budget",
        controller: "disruption",
        spoil: |commands, _, _| overwrite(commands, "/status/disruptionsAllowed", &2.into()),
    },
    PlantedFault {
        name: "overstate-quota",
        controller: "resourcequota",
        spoil: |commands, _, _| overwrite(commands, "/status/hard/pods", &"3".into()),
    },
    PlantedFault { name: "bind-without-room", controller: "scheduler", spoil: bind_anyway },
];

/// The controller, with the fault where that is one of its.
pub fn plant(fault: Option<&'static PlantedFault>, real: Arc<dyn Controller>) -> Arc<dyn Controller> {
    match fault.filter(|fault| real.name().contains(fault.controller)) {
        Some(fault) => Arc::new(Spoilt { real, fault }),
        None => real,
    }
}

struct Spoilt {
    real: Arc<dyn Controller>,
    fault: &'static PlantedFault,
}

impl Controller for Spoilt {
    fn name(&self) -> &'static str {
        self.real.name()
    }

    fn follows(&self) -> Follows {
        self.real.follows()
    }

    fn prepare(&self, snapshot: &mut Snapshot) {
        self.real.prepare(snapshot);
    }

    fn initial(&self) -> Vec<ObjectKey> {
        self.real.initial()
    }

    fn wakes(&self, changed: &[&Object], snapshot: &Snapshot) -> Vec<ObjectKey> {
        self.real.wakes(changed, snapshot)
    }

    fn marks(&self, object: &Object, snapshot: &Snapshot) -> Vec<ObjectKey> {
        self.real.marks(object, snapshot)
    }

    fn reconcile(
        &self,
        key: &ObjectKey,
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Result<Plan, DecodeError> {
        let mut plan = self.real.reconcile(key, snapshot, now, rng)?;
        if let Some(object) = snapshot.get(key) {
            (self.fault.spoil)(&mut plan.commands, object, snapshot);
        }
        Ok(plan)
    }

    fn needs_all_in_sight(&self) -> bool {
        self.real.needs_all_in_sight()
    }

    fn batch(&self) -> usize {
        self.real.batch()
    }

    /// The scheduler's plans must see each other, or the wrapper itself would be a fault.
    fn reconcile_batch(
        &self,
        keys: &[ObjectKey],
        snapshot: &Snapshot,
        now: Timestamp,
        rng: &mut dyn Rng,
    ) -> Vec<Result<Plan, DecodeError>> {
        let mut plans = self.real.reconcile_batch(keys, snapshot, now, rng);
        for (key, plan) in keys.iter().zip(&mut plans) {
            if let (Some(object), Ok(plan)) = (snapshot.get(key), plan) {
                (self.fault.spoil)(&mut plan.commands, object, snapshot);
            }
        }
        plans
    }
}

fn overwrite(commands: &mut [Command], pointer: &str, value: &Value) {
    for command in commands {
        if let Command::Apply { body, .. } = command
            && let Some(field) = body.pointer_mut(pointer)
        {
            field.clone_from(value);
        }
    }
}

fn delete_without_grace(commands: &mut Vec<Command>, _: &Object, _: &Snapshot) {
    for command in commands {
        if let Command::Delete { grace_seconds, .. } = command {
            *grace_seconds = Some(0);
        }
    }
}

fn bind_anyway(commands: &mut Vec<Command>, pod: &Object, _: &Snapshot) {
    if pod.key.is(id::PODS)
        && pod.pod_node().is_none()
        && !commands.iter().any(|one| matches!(one, Command::Bind { .. }))
    {
        *commands = vec![Command::Bind { key: pod.key.clone(), uid: pod.uid().into(), node: "sim".into() }];
    }
}
