//! Divides the CPUs between the replicas and the load generator.

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use crate::failure::Failure;

/// Takes `count` CPUs from the calling thread and from the threads that it starts later. Returns `None` for 0.
pub fn reserve_cpus(count: u16) -> Result<Option<CpuSet>, Failure> {
    if count == 0 {
        return Ok(None);
    }
    let thread = Pid::from_raw(0);
    let [reserved, rest] = split(sched_getaffinity(thread)?, count.into())?;
    sched_setaffinity(thread, &rest)?;
    Ok(Some(reserved))
}

/// Returns the first `count` CPUs of `allowed`, and the others.
fn split(mut allowed: CpuSet, count: usize) -> Result<[CpuSet; 2], Failure> {
    let cpus: Vec<usize> = (0..CpuSet::count()).filter(|cpu| allowed.is_set(*cpu) == Ok(true)).collect();
    if count >= cpus.len() {
        let available = cpus.len();
        return Err(Failure::usage(format!(
            "--replica-cpus {count} leaves no CPU for the workers; this process may use {available}"
        )));
    }
    let mut reserved = CpuSet::new();
    for cpu in cpus.into_iter().take(count) {
        reserved.set(cpu)?;
        allowed.unset(cpu)?;
    }
    Ok([reserved, allowed])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set_of(cpus: &[usize]) -> CpuSet {
        let mut set = CpuSet::new();
        cpus.iter().for_each(|cpu| set.set(*cpu).unwrap());
        set
    }

    #[test]
    fn reserved_cpus_are_allowed_and_leave_one_for_the_workers() {
        for (count, expected) in [
            (1, Some([set_of(&[2]), set_of(&[5, 70])])),
            (2, Some([set_of(&[2, 5]), set_of(&[70])])),
            (3, None),
            (4, None),
        ] {
            assert_eq!(split(set_of(&[2, 5, 70]), count).ok(), expected);
        }
    }
}
