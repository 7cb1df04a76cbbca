//! Everything that a pod needs of a machine is found there, and nothing once it is removed.

use std::collections::BTreeMap;

use super::*;
use shoal_model::Timestamp;
use shoal_runtime::container::{Resources, Security, Stdin};
use shoal_runtime::hollow::MachineOptions;
use shoal_runtime::network::PodAttachment;
use shoal_runtime::volume::{VolumeKind, VolumeSpec};
use shoal_runtime::{ContainerId, ContainerSpec, PodRuntimeSpec};
use shoal_world::World;
use shoal_world::clock::VirtualClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::SeededEntropy;

const POD: &str = "u1";
const IMAGE: &str = "app";

fn machine() -> Arc<HollowMachine> {
    let clock = Arc::new(VirtualClock::starting_at(Timestamp(0)));
    let world = World {
        clock,
        entropy: Arc::new(SeededEntropy::new(7)),
        disk: SimDisk::new(7).boot(),
        tasks: Default::default(),
    };
    HollowMachine::new(MachineOptions::default(), world)
}

fn sandbox() -> PodRuntimeSpec {
    PodRuntimeSpec {
        pod_uid: POD.into(),
        namespace: "sim".into(),
        name: "p".into(),
        hostname: "p".into(),
        network_namespace: None,
        ipc_namespace: None,
        uts_namespace: None,
        user_namespace: None,
        host_pid: false,
        share_processes: false,
        process_namespace: None,
        security: Default::default(),
        handler: None,
        selinux: None,
        assigned: Default::default(),
        cgroup: String::new(),
        resources: Resources::default(),
        huge_pages: Default::default(),
    }
}

fn container(image_id: String) -> ContainerSpec {
    ContainerSpec {
        id: ContainerId { pod_uid: POD.into(), container: "c".into(), attempt: 0 },
        sandbox: sandbox(),
        image_id,
        command: Vec::new(),
        args: vec!["exit".into()],
        env: Vec::new(),
        working_dir: String::new(),
        mounts: Vec::new(),
        resources: Resources::default(),
        huge_pages: Default::default(),
        security: Security::default(),
        tty: false,
        stdin: Stdin::Empty,
        log_path: format!("{LOG_ROOT}/sim_p_{POD}/c/0.log").into(),
        pid_target: None,
        devices: Default::default(),
        labels: BTreeMap::new(),
    }
}

fn kinds(machine: &Arc<HollowMachine>, volumes: &HollowVolumes) -> Vec<String> {
    let held = of(machine, volumes);
    assert!(held.iter().all(|one| one.pod == POD), "{held:?}");
    held.into_iter().map(|one| one.what).collect()
}

#[tokio::test(start_paused = true)]
async fn all_that_a_machine_has_of_a_pod_is_found_until_it_is_removed() {
    let (machine, volumes) = (machine(), HollowVolumes::new());
    let (runtime, network) = (Hollow::new(machine.clone()), HollowNetwork::new(machine.clone()));
    assert_eq!(of(&machine, &volumes), []);

    let image = runtime.pull(IMAGE, None).await.unwrap();
    runtime.create_sandbox(&sandbox()).await.unwrap();
    let container = container(image.id);
    runtime.create(&container).await.unwrap();
    runtime.start(&container.id).await.unwrap();
    let pod = PodAttachment {
        pod_uid: POD.into(),
        namespace: "default".into(),
        hostname: "p".into(),
        host_network: false,
        host_ipc: false,
        host_users: true,
        host_ports: Vec::new(),
    };
    network.attach(&pod).await.unwrap();
    volumes.prepare(POD, &VolumeSpec { name: "v".into(), kind: VolumeKind::Empty, group: None }).await.unwrap();
    assert_eq!(kinds(&machine, &volumes), ["container u1.c.0", "a sandbox", "an address", "volumes", "logs"]);

    runtime.remove_sandbox(POD).await.unwrap();
    assert_eq!(kinds(&machine, &volumes), ["an address", "volumes", "logs"]);
    network.detach(POD).await.unwrap();
    volumes.clean(POD).await.unwrap();
    assert_eq!(kinds(&machine, &volumes), ["logs"]);
    MemoryLogs::new(machine.clone()).remove_pod(&Path::new(LOG_ROOT).join("sim_p_u1")).unwrap();
    assert_eq!(of(&machine, &volumes), []);
}
