//! Objects that abort a controller, on three voters. With the planted fault, a controller aborts on its namesake.

use super::harness::{Machine, PATIENCE, Segment, same, wait_until};

const POISON: &str = "deployment-controller";
const SCHEDULER: &str = "default-scheduler";

fn voters(segment: &Segment) -> Vec<Machine> {
    let mut all: Vec<Machine> = Vec::new();
    for name in ["a", "b", "c"] {
        let mut machine = Machine::new(segment, name, "hollow");
        machine.set("SHOAL_MUTANT", "abort-on-namesake");
        match all.first() {
            Some(seed) => machine.join(seed, &seed.token(&[])),
            None => machine.up(&[]),
        }
        machine.wait_usable();
        all.push(machine);
    }
    wait_until("three voters", PATIENCE, || same(all[0].voters()?.len(), 3));
    all
}

fn restart_all(all: &mut [Machine], flags: &[&str]) {
    all.iter_mut().for_each(Machine::kill_9_if_it_runs);
    all.iter_mut().for_each(|machine| machine.up(flags));
}

/// Repeats a write until it has an effect. A response can be lost with its node.
fn write(machine: &Machine, command: &str) {
    wait_until(command, PATIENCE, || match machine.try_kubectl(&command.split(' ').collect::<Vec<_>>()) {
        Err(error) if !error.contains("already exists") => Err(error),
        _ => Ok(()),
    });
}

fn wait_for_new_deployment(machine: &Machine, name: &str) {
    write(machine, &format!("create deployment {name} --image=a"));
    let ready = ["get", "deployment", name, "-o=jsonpath={.status.readyReplicas}"];
    wait_until("a sound Deployment runs", 2 * PATIENCE, || same(&*machine.try_kubectl(&ready)?, "1"));
}

fn alarms(machine: &Machine) -> Result<Vec<String>, String> {
    serde_json::from_value(machine.quorum()?["alarms"].clone()).map_err(|error| error.to_string())
}

#[test]
fn poisonous_objects_are_skipped_on_every_voter() {
    let segment = Segment::new();
    let mut all = voters(&segment);
    restart_all(&mut all, &["--no-controllers"]);
    write(&all[0], &format!("create deployment {POISON} --image=a"));
    // The scheduler gets both pods in one batch.
    for pod in [SCHEDULER, "bystander"] {
        write(&all[0], &format!("run {pod} --image=a"));
    }
    restart_all(&mut all, &[]);
    let mut crashes = 0;
    wait_until("every voter skips both objects", 4 * PATIENCE, || {
        crashes += all.iter_mut().map(|machine| usize::from(machine.restart_if_ended())).sum::<usize>();
        all.iter().try_for_each(|machine| same(alarms(machine)?.len(), 2))
    });
    assert!(crashes >= 4, "each object needs two crashes, but there were {crashes}");

    restart_all(&mut all, &[]);
    wait_for_new_deployment(&all[1], "sound");
    write(&all[1], "wait pod/bystander --for=condition=Ready");
    let status = all[2].shoal(&["status"]);
    assert!(status.contains(&format!("{POISON} skips deployments.apps/default/{POISON}")), "{status}");
    let events = ["get", "events", "--field-selector=reason=ControllerCrashed", "-o=jsonpath={..involvedObject.name}"];
    wait_until("both objects have an event", PATIENCE, || {
        let names = all[0].try_kubectl(&events)?;
        same([POISON, SCHEDULER].map(|name| names.contains(name)), [true, true])
    });
    write(&all[0], &format!("delete --ignore-not-found deployment/{POISON} pod/{SCHEDULER}"));
    wait_until("the alarms end", PATIENCE, || all.iter().try_for_each(|machine| same(alarms(machine)?, vec![])));
    assert!(!all.iter_mut().any(Machine::restart_if_ended));
}

#[test]
fn poisonous_object_can_be_deleted_with_no_controllers() {
    let segment = Segment::new();
    let mut all = voters(&segment);
    wait_for_new_deployment(&all[0], "before");
    restart_all(&mut all, &["--no-controllers"]);
    write(&all[0], &format!("create deployment {POISON} --image=a"));
    for machine in &all {
        wait_until("the flag is reported", PATIENCE, || {
            same(alarms(machine)?.concat().contains("--no-controllers"), true)
        });
    }
    write(&all[1], &format!("delete --ignore-not-found deployment/{POISON}"));
    assert!(!all.iter_mut().any(Machine::restart_if_ended));

    restart_all(&mut all, &[]);
    wait_for_new_deployment(&all[0], "after");
    for machine in &all {
        assert!(!machine.data.join("controller-crashes.json").exists(), "a kill is no crash of a controller");
    }
}
