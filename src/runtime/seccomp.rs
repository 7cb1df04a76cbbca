//! The default seccomp profile of containers, as the `linux.seccomp` of an OCI spec: the system calls that the default
//! profiles of Docker and containerd let through, and nothing else. runc enforces it by itself; for the embedded runtime
//! `filter.rs` makes it a program for the kernel.

pub mod filter;

use std::collections::BTreeSet;

use nix::libc;
use oci_spec::OciSpecError;
use oci_spec::runtime::{
    Arch, LinuxSeccomp, LinuxSeccompAction, LinuxSeccompArgBuilder, LinuxSeccompOperator, LinuxSyscall,
};
use serde::Deserialize as _;
use serde_json::{Value, json};

use shoal_model::SharedSort as _;

/// System calls that every container may make. Some exist on one architecture only, and are ignored on others.
const ALWAYS: &str = "
    _llseek _newselect accept accept4 access adjtimex alarm arch_prctl arm_fadvise64_64 arm_sync_file_range bind
    breakpoint brk cacheflush cachestat capget capset chdir chmod chown chown32 clock_adjtime clock_adjtime64
    clock_getres clock_getres_time64 clock_gettime clock_gettime64 clock_nanosleep clock_nanosleep_time64 close
    close_range connect copy_file_range creat dup dup2 dup3 epoll_create epoll_create1 epoll_ctl epoll_ctl_old
    epoll_pwait epoll_pwait2 epoll_wait epoll_wait_old eventfd eventfd2 execve execveat exit exit_group faccessat
    faccessat2 fadvise64 fadvise64_64 fallocate fanotify_mark fchdir fchmod fchmodat fchmodat2 fchown fchown32 fchownat
    fcntl fcntl64 fdatasync fgetxattr flistxattr flock fork fremovexattr fsetxattr fstat fstat64 fstatat fstatat64
    fstatfs fstatfs64 fsync ftruncate ftruncate64 futex futex_requeue futex_time64 futex_wait futex_waitv futex_wake
    futimesat get_robust_list get_thread_area getcpu getcwd getdents getdents64 getegid getegid32 geteuid geteuid32
    getgid getgid32 getgroups getgroups32 getitimer getpeername getpgid getpgrp getpid getppid getpriority getrandom
    getresgid getresgid32 getresuid getresuid32 getrlimit getrusage getsid getsockname getsockopt gettid gettimeofday
    getuid getuid32 getxattr getxattrat inotify_add_watch inotify_init inotify_init1 inotify_rm_watch io_cancel
    io_destroy io_getevents io_pgetevents io_pgetevents_time64 io_setup io_submit ioctl ioprio_get ioprio_set ipc kill
    landlock_add_rule landlock_create_ruleset landlock_restrict_self lchown lchown32 lgetxattr link linkat listen
    listmount listxattr listxattrat llistxattr lremovexattr lseek lsetxattr lsm_get_self_attr lsm_list_modules
    lsm_set_self_attr lstat lstat64 madvise map_shadow_stack membarrier memfd_create memfd_secret mincore mkdir mkdirat
    mknod mknodat mlock mlock2 mlockall mmap mmap2 modify_ldt mprotect mq_getsetattr mq_notify mq_open mq_timedreceive
    mq_timedreceive_time64 mq_timedsend mq_timedsend_time64 mq_unlink mremap mseal msgctl msgget msgrcv msgsnd msync
    munlock munlockall munmap name_to_handle_at nanosleep newfstatat open openat openat2 pause pidfd_open
    pidfd_send_signal pipe pipe2 pkey_alloc pkey_free pkey_mprotect poll ppoll ppoll_time64 prctl pread64 preadv preadv2
    prlimit64 process_mrelease process_vm_readv process_vm_writev pselect6 pselect6_time64 ptrace pwrite64 pwritev
    pwritev2 read readahead readlink readlinkat readv recv recvfrom recvmmsg recvmmsg_time64 recvmsg remap_file_pages
    removexattr removexattrat rename renameat renameat2 restart_syscall rmdir rseq rt_sigaction rt_sigpending
    rt_sigprocmask rt_sigqueueinfo rt_sigreturn rt_sigsuspend rt_sigtimedwait rt_sigtimedwait_time64 rt_tgsigqueueinfo
    sched_get_priority_max sched_get_priority_min sched_getaffinity sched_getattr sched_getparam sched_getscheduler
    sched_rr_get_interval sched_rr_get_interval_time64 sched_setaffinity sched_setattr sched_setparam sched_setscheduler
    sched_yield seccomp select semctl semget semop semtimedop semtimedop_time64 send sendfile sendfile64 sendmmsg
    sendmsg sendto set_robust_list set_thread_area set_tid_address set_tls setfsgid setfsgid32 setfsuid setfsuid32
    setgid setgid32 setgroups setgroups32 setitimer setpgid setpriority setregid setregid32 setresgid setresgid32
    setresuid setresuid32 setreuid setreuid32 setrlimit setsid setsockopt setuid setuid32 setxattr setxattrat shmat
    shmctl shmdt shmget shutdown sigaltstack signalfd signalfd4 sigprocmask sigreturn socketcall socketpair splice stat
    stat64 statfs statfs64 statmount statx symlink symlinkat sync sync_file_range sync_file_range2 syncfs sysinfo tee
    tgkill time timer_create timer_delete timer_getoverrun timer_gettime timer_gettime64 timer_settime timer_settime64
    timerfd_create timerfd_gettime timerfd_gettime64 timerfd_settime timerfd_settime64 times tkill truncate truncate64
    ugetrlimit umask uname unlink unlinkat uretprobe utime utimensat utimensat_time64 utimes vfork vmsplice wait4 waitid
    waitpid write writev
";

/// System calls that come with a capability. The kernel would refuse most of them without it anyway.
const WITH_CAPABILITY: &[(&str, &str)] = &[
    ("CAP_BPF", "bpf"),
    ("CAP_DAC_READ_SEARCH", "open_by_handle_at"),
    ("CAP_PERFMON", "perf_event_open"),
    ("CAP_SYSLOG", "syslog"),
    (
        "CAP_SYS_ADMIN",
        "bpf clone clone3 fanotify_init fsconfig fsmount fsopen fspick lookup_dcookie mount mount_setattr \
         move_mount open_tree perf_event_open quotactl quotactl_fd setdomainname sethostname setns syslog umount \
         umount2 unshare",
    ),
    ("CAP_SYS_BOOT", "reboot"),
    ("CAP_SYS_CHROOT", "chroot"),
    ("CAP_SYS_MODULE", "delete_module finit_module init_module"),
    ("CAP_SYS_NICE", "get_mempolicy mbind set_mempolicy set_mempolicy_home_node"),
    ("CAP_SYS_PACCT", "acct"),
    ("CAP_SYS_PTRACE", "kcmp pidfd_getfd process_madvise"),
    ("CAP_SYS_RAWIO", "ioperm iopl"),
    ("CAP_SYS_TIME", "clock_settime clock_settime64 settimeofday stime"),
    ("CAP_SYS_TTY_CONFIG", "vhangup"),
];

/// System calls of which one argument decides: the first has to meet one of the conditions (operator, value). Every value is
/// one that 32 bits hold, as are the arguments.
const BY_ARGUMENT: &[(&str, &[(LinuxSeccompOperator, u32)])] = &[
    // Linux, and a 32-bit one, each with or without the name of an old release; all ones only asks.
    ("personality", &[(EQUAL, 0), (EQUAL, 8), (EQUAL, 0x2_0000), (EQUAL, 0x2_0008), (EQUAL, u32::MAX)]),
    // All but AF_ALG (38), the kernel's cryptography, and AF_VSOCK (40), which leads to the hypervisor.
    ("socket", &[(BELOW, 38), (EQUAL, 39), (ABOVE, 40)]),
];
const EQUAL: LinuxSeccompOperator = LinuxSeccompOperator::ScmpCmpEq;
const BELOW: LinuxSeccompOperator = LinuxSeccompOperator::ScmpCmpLt;
const ABOVE: LinuxSeccompOperator = LinuxSeccompOperator::ScmpCmpGt;
const ALLOW: LinuxSeccompAction = LinuxSeccompAction::ScmpActAllow;
const REFUSE: LinuxSeccompAction = LinuxSeccompAction::ScmpActErrno;

/// Flags of `clone` that make namespaces.
const NAMESPACES: i32 = libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWNET
    | libc::CLONE_NEWNS
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWUTS;

/// The profile of a container with these capabilities (`CAP_CHOWN`, ...). What it does not name fails with `EPERM`.
pub fn default_profile(capabilities: &BTreeSet<String>) -> Result<LinuxSeccomp, OciSpecError> {
    let given = WITH_CAPABILITY.iter().filter(|(capability, _)| capabilities.contains(*capability));
    let allowed = std::iter::once(ALWAYS).chain(given.map(|(_, names)| *names));
    let mut allowed: Vec<&str> = allowed.flat_map(str::split_ascii_whitespace).collect();
    // Nearly all names are in order already, so this needs about one comparison for each.
    allowed.shared_sort_by(Ord::cmp);
    allowed.dedup();
    let mut calls = vec![rule(allowed, ALLOW)];
    for (name, conditions) in BY_ARGUMENT {
        // One rule each: runtimes disagree about several conditions on one argument.
        for (operator, value) in *conditions {
            calls.push(allow_if(name, LinuxSeccompArgBuilder::default().op(*operator).value(*value))?);
        }
    }
    if !capabilities.contains("CAP_SYS_ADMIN") {
        let masked = LinuxSeccompArgBuilder::default().op(LinuxSeccompOperator::ScmpCmpMaskedEq);
        calls.push(allow_if("clone", masked.value(NAMESPACES.cast_unsigned()).value_two(0_u64))?);
        // Its flags are in memory, where no filter looks. C libraries take `clone` where the kernel seems not to know it.
        let mut clone3 = rule(["clone3"], REFUSE);
        clone3.set_errno_ret(Some(libc::ENOSYS.cast_unsigned()));
        calls.push(clone3);
    }
    let mut profile = LinuxSeccomp::default();
    profile
        .set_default_action(REFUSE)
        .set_architectures(Some(architectures(std::env::consts::ARCH).to_vec()))
        .set_syscalls(Some(calls));
    Ok(profile)
}

/// A profile of the node's own, as files have it: OCI's JSON. One that names no architectures is for those of this machine.
/// Returns it parsed, and as JSON with all its fields.
///
/// # Errors
/// Where it cannot be read.
pub fn node_profile(text: &str) -> Result<(LinuxSeccomp, Value), String> {
    let mut profile: Value =
        serde_json::from_str(text).map_err(|error| format!("the seccomp profile is not JSON: {error}"))?;
    let fields = profile.as_object_mut().ok_or("the seccomp profile is not an object")?;
    if fields.get("architectures").is_none_or(|named| named.as_array().is_none_or(Vec::is_empty)) {
        fields.insert("architectures".to_owned(), json!(architectures(std::env::consts::ARCH)));
    }
    // libseccomp always includes the native architecture, so a profile that names only x86 also works on arm64.
    let native = json!(architectures(std::env::consts::ARCH).first());
    if let Some(Value::Array(named)) = fields.get_mut("architectures")
        && !named.contains(&native)
    {
        named.push(native);
    }
    let known =
        LinuxSeccomp::deserialize(&profile).map_err(|error| format!("the seccomp profile is not valid: {error}"))?;
    filter::compile(&known)?;
    Ok((known, profile))
}

fn rule<'a>(names: impl IntoIterator<Item = &'a str>, action: LinuxSeccompAction) -> LinuxSyscall {
    let mut rule = LinuxSyscall::default();
    rule.set_names(names.into_iter().map(String::from).collect()).set_action(action);
    rule
}

/// Allows a system call if its first argument meets the condition.
fn allow_if(name: &str, condition: LinuxSeccompArgBuilder) -> Result<LinuxSyscall, OciSpecError> {
    let mut rule = rule([name], ALLOW);
    rule.set_args(Some(vec![condition.index(0_usize).build()?]));
    Ok(rule)
}

/// What programs on a machine may be built for.
fn architectures(machine: &str) -> &'static [Arch] {
    match machine {
        "aarch64" => &[Arch::ScmpArchAarch64, Arch::ScmpArchArm],
        _ => &[Arch::ScmpArchX86_64, Arch::ScmpArchX86, Arch::ScmpArchX32],
    }
}

#[cfg(test)]
mod tests;
