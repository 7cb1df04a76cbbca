//! What the kernel makes of programs, worked out here: so that those for other machines are tested too.

use serde_json::json;

use super::*;
use crate::seccomp::{architectures, default_profile, node_profile};

const ALLOWED: u32 = libc::SECCOMP_RET_ALLOW;
const EPERM: u32 = libc::SECCOMP_RET_ERRNO | 1;
const ENOSYS: u32 = libc::SECCOMP_RET_ERRNO | 38;
const MACHINES: [Arch; 2] = [Arch::ScmpArchX86_64, Arch::ScmpArchAarch64];

/// What containers may not do without further capabilities: what x86-64 or 64-bit ARM have and the profile does not.
const REFUSED: &str = "
    _sysctl acct add_key afs_syscall bpf chroot clock_settime clock_settime64 clone3 create_module delete_module
    fanotify_init file_getattr finit_module fsconfig fsmount fsopen fspick get_kernel_syms get_mempolicy getpmsg
    init_module io_uring_enter io_uring_register io_uring_setup ioperm iopl kcmp kexec_file_load kexec_load keyctl
    lookup_dcookie mbind migrate_pages mount mount_setattr move_mount move_pages nfsservctl open_by_handle_at open_tree
    open_tree_attr perf_event_open pidfd_getfd pivot_root process_madvise putpmsg query_module quotactl quotactl_fd
    reboot request_key security set_mempolicy set_mempolicy_home_node setdomainname sethostname setns settimeofday
    swapoff swapon sysfs syslog tuxcall umount2 unshare uprobe uselib userfaultfd ustat vhangup vserver
";

fn program(capabilities: &[&str]) -> Vec<sock_filter> {
    let mut profile = json!(default_profile(&capabilities.iter().map(|name| (*name).to_owned()).collect()).unwrap());
    profile["architectures"] =
        json!(["SCMP_ARCH_X86_64", "SCMP_ARCH_X86", "SCMP_ARCH_X32", "SCMP_ARCH_AARCH64", "SCMP_ARCH_ARM"]);
    compile(&serde_json::from_value(profile).unwrap()).unwrap()
}

/// Runs the program as the kernel does.
fn decide(program: &[sock_filter], arch: u32, call: u32, argument: u32) -> u32 {
    let (mut at, mut word) = (0, 0);
    loop {
        let sock_filter { code, jt, jf, k } = program[at];
        let skip = |holds| usize::from(if holds { jt } else { jf });
        at += 1;
        match u32::from(code) {
            LOAD if k == NUMBER => word = call,
            LOAD if k == ARCHITECTURE => word = arch,
            LOAD if k == ARGUMENTS => word = argument,
            AND => word &= k,
            JUMP => at += k as usize,
            IF_EQUAL => at += skip(word == k),
            IF_ABOVE => at += skip(word > k),
            IF_AT_LEAST => at += skip(word >= k),
            DECIDE => return k,
            _ => panic!("instruction {code:#x} {k}"),
        }
    }
}

#[test]
fn arguments_and_capabilities_decide_where_the_profile_says_so() {
    let (plain, admin, time) = (program(&[]), program(&["CAP_SYS_ADMIN"]), program(&["CAP_SYS_TIME"]));
    for arch in MACHINES {
        let check = |program: &[sock_filter], name: &str, argument: u32, expect: u32| {
            let found = decide(program, arch as u32, number(arch, name).unwrap(), argument);
            assert_eq!(found, expect, "{arch} {name}({argument:#x})");
        };
        for (name, argument, expect) in [
            ("read", 0, ALLOWED),
            ("execve", 0, ALLOWED),
            ("newfstatat", 0, ALLOWED),
            ("ptrace", 0, ALLOWED),
            ("personality", 0, ALLOWED),
            ("personality", 8, ALLOWED),
            ("personality", u32::MAX, ALLOWED),
            ("personality", 0x4_0000, EPERM),
            ("socket", 1, ALLOWED),
            ("socket", 37, ALLOWED),
            ("socket", 38, EPERM),
            ("socket", 39, ALLOWED),
            ("socket", 40, EPERM),
            ("socket", 41, ALLOWED),
            ("clone", 0x11, ALLOWED),
            ("clone", 0x1000_0011, EPERM),
            ("clone3", 0, ENOSYS),
            ("mount", 0, EPERM),
            ("settimeofday", 0, EPERM),
        ] {
            check(&plain, name, argument, expect);
        }
        for (name, argument) in [("clone", 0x1000_0011), ("clone3", 0), ("mount", 0)] {
            check(&admin, name, argument, ALLOWED);
        }
        check(&time, "settimeofday", 0, ALLOWED);
    }
}

#[test]
fn every_architecture_has_its_own_numbers_and_strange_ones_end_the_process() {
    let program = program(&[]);
    assert!(program.len() < 1_000, "{} instructions", program.len());
    for (arch, call, expect) in [
        (Arch::ScmpArchX86 as u32, 20, ALLOWED),            // getpid
        (Arch::ScmpArchX86 as u32, 21, EPERM),              // mount
        (Arch::ScmpArchArm as u32, 0x0f_0005, ALLOWED),     // set_tls
        (Arch::ScmpArchArm as u32, 0x0e_0000, ENOSYS),      // nothing
        (Arch::ScmpArchX86_64 as u32, 10_000, ENOSYS),      // to come
        (Arch::ScmpArchX86_64 as u32, 0x4000_0027, ENOSYS), // getpid of x32
        (Arch::ScmpArchS390x as u32, 20, libc::SECCOMP_RET_KILL_PROCESS),
    ] {
        assert_eq!(decide(&program, arch, call, 0), expect, "{arch:#x} {call}");
    }
}

#[test]
fn localhost_profile_for_another_architecture_applies_to_the_native_one() {
    let call = json!({ "names": ["read"], "action": "SCMP_ACT_ALLOW" });
    let profile = json!({ "defaultAction": "SCMP_ACT_ERRNO", "architectures": ["SCMP_ARCH_X86"], "syscalls": [call] });
    let program = compile(&node_profile(&profile.to_string()).unwrap().0).unwrap();
    let native = architectures(std::env::consts::ARCH)[0];
    assert_eq!(decide(&program, native as u32, number(native, "read").unwrap(), 0), ALLOWED);
    assert_ne!(decide(&program, native as u32, number(native, "write").unwrap(), 0), ALLOWED);
}

#[test]
fn what_is_refused_is_known_by_name() {
    let program = program(&[]);
    let mut refused: Vec<_> = x86_64::Sysno::iter()
        .map(|call| (Arch::ScmpArchX86_64, call.name()))
        .chain(aarch64::Sysno::iter().map(|call| (Arch::ScmpArchAarch64, call.name())))
        .filter(|(arch, name)| decide(&program, *arch as u32, number(*arch, name).unwrap(), 0) != ALLOWED)
        .map(|(_, name)| name)
        .collect();
    refused.sort_unstable();
    refused.dedup();
    assert_eq!(refused, REFUSED.split_whitespace().collect::<Vec<_>>(), "{}", refused.join(" "));
}

#[test]
fn what_is_not_understood_is_an_error() {
    let rule = |args: serde_json::Value| {
        let call = json!({ "names": ["read"], "action": "SCMP_ACT_ALLOW", "args": args });
        let profile =
            json!({ "defaultAction": "SCMP_ACT_ERRNO", "architectures": ["SCMP_ARCH_X86_64"], "syscalls": [call] });
        compile(&serde_json::from_value(profile).unwrap()).map(drop)
    };
    let condition = |index: u32, value: u64| json!({ "index": index, "value": value, "op": "SCMP_CMP_EQ" });
    assert_eq!(rule(json!([condition(5, 1)])), Ok(()));
    for refused in [json!([condition(6, 1)]), json!([condition(0, 1 << 32)]), json!([condition(0, 1), condition(1, 1)])]
    {
        assert!(rule(refused.clone()).is_err(), "{refused}");
    }
}
