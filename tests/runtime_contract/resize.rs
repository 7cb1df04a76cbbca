//! In-place resize of a running container and its pod.

use std::fs;
use std::path::Path;

use shoal::runtime::cgroup::resize::with_size;
use shoal::runtime::{CgroupSize, ContainerSpec, ExecSpec, Phase, ResizeTarget, cgroup};

use super::Bed;
use super::scenarios::{finished, shell, started, waited};

const UID: &str = "resized";
/// The memory that the container fills.
const FILLED_BYTES: u64 = 24 << 20;

fn size(cpu_millis: u64, mebibytes: u64) -> CgroupSize {
    CgroupSize { cpu_request_millis: cpu_millis, cpu_limit_millis: cpu_millis, memory_limit_bytes: mebibytes << 20 }
}

fn target(size: CgroupSize) -> ResizeTarget {
    ResizeTarget { pod: size, containers: [(("main".to_owned(), 1), size)].into() }
}

/// The CPU quota and the memory limit in the kernel.
fn limits(group: &Path) -> [u64; 2] {
    let files = if cgroup::is_v2() { ["cpu.max", "memory.max"] } else { ["cpu.cfs_quota_us", "memory.limit_in_bytes"] };
    files.map(|file| {
        let text =
            cgroup::directories(group).iter().find_map(|directory| fs::read_to_string(directory.join(file)).ok());
        text.unwrap().split_whitespace().next().unwrap().parse().unwrap()
    })
}

async fn run(bed: &Bed, spec: &ContainerSpec, script: &str) {
    let exec = ExecSpec { command: ["sh", "-c", script].map(str::to_owned).to_vec(), tty: false, stdin: false };
    let (code, _, error) = finished(bed.runtime.exec(&spec.id, &exec).await.unwrap(), b"").await;
    assert_eq!(code, 0, "{error}");
}

/// An exec precedes each check, because it must not restore the values that the container was created with.
async fn assert_size(bed: &Bed, spec: &ContainerSpec, size: CgroupSize) {
    if bed.real {
        run(bed, spec, "true").await;
        let pod = bed.cgroup.join(&spec.sandbox.cgroup);
        let expected = [size.cpu_limit_millis * 100, size.memory_limit_bytes];
        assert_eq!([limits(&pod), limits(&bed.cgroup_of(spec))], [expected; 2]);
    }
}

pub async fn changes_limits_in_place(bed: &mut Bed) {
    let sized = |script: &str, attempt: u32| {
        let mut spec = shell(bed, UID, script);
        spec.id.attempt = attempt;
        spec.log_path = bed.path(&format!("logs/{UID}/main/{attempt}.log"));
        spec.resources = with_size(spec.resources, size(500, 64));
        spec.sandbox.resources = spec.resources;
        spec
    };
    // The cgroup of an exited container keeps its old quota.
    let (exited, mut spec) = (sized("exit 0", 0), sized("sleep 1000", 1));
    spec.env = vec![("HOLLOW_MEMORY".into(), FILLED_BYTES.to_string())];
    started(bed, &exited).await;
    waited(bed, &exited).await;
    started(bed, &spec).await;
    bed.restart().await;

    for next in [size(1000, 128), size(250, 48), size(250, 48)] {
        bed.runtime.resize(UID, &target(next)).await.unwrap();
        assert_size(bed, &spec, next).await;
    }
    if bed.real {
        run(bed, &spec, &format!("dd if=/dev/zero of=/dev/filled bs=1M count={}", FILLED_BYTES >> 20)).await;
    }
    let refusal = bed.runtime.resize(UID, &target(size(100, 16))).await.unwrap_err().to_string();
    assert!(refusal.contains(r#"container "main" memory limit (16777216) below current usage"#), "{refusal}");
    assert_size(bed, &spec, size(250, 48)).await;

    let containers = bed.runtime.pod_containers(UID).await.unwrap();
    assert!(containers.iter().any(|one| one.id == spec.id && matches!(one.phase, Phase::Running { .. })));
    bed.runtime.remove_sandbox(UID).await.unwrap();
    assert!(bed.runtime.resize(UID, &target(size(250, 48))).await.is_err());
}
