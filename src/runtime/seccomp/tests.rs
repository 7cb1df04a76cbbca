//! The profile as data.

use super::*;

const ARCHITECTURES: [Arch; 4] = [Arch::ScmpArchX86_64, Arch::ScmpArchX86, Arch::ScmpArchAarch64, Arch::ScmpArchArm];

#[test]
fn names_are_sorted_once_each_and_known_to_an_architecture() {
    for names in std::iter::once(ALWAYS).chain(WITH_CAPABILITY.iter().map(|(_, names)| *names)) {
        let names: Vec<_> = names.split_whitespace().collect();
        assert!(names.is_sorted_by(|one, next| one < next), "{names:?}");
        for name in names {
            assert!(ARCHITECTURES.iter().any(|arch| filter::number(*arch, name).is_some()), "{name} is no system call");
        }
    }
    assert!(WITH_CAPABILITY.is_sorted_by(|(one, _), (next, _)| one < next));
}

#[test]
fn both_machines_name_their_architectures_as_oci_does() {
    for (machine, first) in [("x86_64", "SCMP_ARCH_X86_64"), ("aarch64", "SCMP_ARCH_AARCH64")] {
        assert_eq!(json!(architectures(machine))[0], first);
    }
}
