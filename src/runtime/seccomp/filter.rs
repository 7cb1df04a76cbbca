//! Seccomp filter of a process: a BPF program made of an OCI description. It does for the embedded runtime what the C
//! library `libseccomp` does for runc.
//!
//! For each architecture the program searches for the call's number among ranges of numbers that have the same rules.

use std::collections::BTreeMap;

use libcontainer::oci_spec::runtime::{
    Arch, LinuxSeccomp, LinuxSeccompAction as Action, LinuxSeccompArg as Argument, LinuxSeccompOperator as Operator,
};
use nix::errno::Errno;
use nix::libc::{self, sock_filter};
use syscalls::{aarch64, arm, x86, x86_64};

/// Where the kernel puts what a filter may look at (`struct seccomp_data`): number, architecture, arguments.
const NUMBER: u32 = 0;
const ARCHITECTURE: u32 = 4;
const ARGUMENTS: u32 = 16;

/// Instructions: load a word, keep some of its bits, jump, jump on a comparison, decide.
const LOAD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
const AND: u32 = libc::BPF_ALU | libc::BPF_AND | libc::BPF_K;
const JUMP: u32 = libc::BPF_JMP | libc::BPF_JA;
const IF_EQUAL: u32 = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
const IF_ABOVE: u32 = libc::BPF_JMP | libc::BPF_JGT | libc::BPF_K;
const IF_AT_LEAST: u32 = libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K;
const DECIDE: u32 = libc::BPF_RET | libc::BPF_K;

/// Calls of 32-bit ARM that the table of the library lacks: those beyond the common numbering, and another name.
const ARM_ONLY: [(&str, u32); 4] =
    [("breakpoint", 0x0f_0001), ("cacheflush", 0x0f_0002), ("set_tls", 0x0f_0005), ("sync_file_range2", 341)];
/// Longest run of numbers without a rule between two with one; a longer one is no part of the numbering.
const GAP: u32 = 1_000;

/// What a call comes to, where its condition holds.
#[derive(Clone, PartialEq)]
struct Rule {
    condition: Option<Condition>,
    decision: u32,
}

/// A comparison of the low half of an argument. The kernel reads no more of those that filters are about.
#[derive(Clone, PartialEq)]
struct Condition {
    offset: u32,
    mask: u32,
    jump: u32,
    value: u32,
    /// It holds where the comparison does not.
    negated: bool,
}

/// The program that does what `seccomp` says.
///
/// # Errors
/// Where it says what is not understood here.
pub fn compile(seccomp: &LinuxSeccomp) -> Result<Vec<sock_filter>, String> {
    let mut program = vec![step(LOAD, ARCHITECTURE)];
    // Numbers of x32 are beyond those of x86-64, whose architecture it shares.
    let architectures = seccomp.architectures().iter().flatten().filter(|arch| **arch != Arch::ScmpArchX32);
    for arch in architectures {
        let part = part(seccomp, *arch)?;
        program.push(branch(IF_EQUAL, *arch as u32, 1, 0));
        program.push(step(JUMP, u32::try_from(part.len()).map_err(|error| error.to_string())?));
        program.extend(part);
    }
    program.push(step(DECIDE, libc::SECCOMP_RET_KILL_PROCESS));
    Ok(program)
}

/// Holds this process, and all that it becomes and starts, to the program. Needs `CAP_SYS_ADMIN` or `no_new_privs`.
pub fn install(program: &[sock_filter]) -> nix::Result<()> {
    let len = u16::try_from(program.len()).map_err(|_| Errno::E2BIG)?;
    let program = libc::sock_fprog { len, filter: program.as_ptr().cast_mut() };
    // Without this flag, kernels before 5.16 slow a filtered process down for what its programs may ask for themselves.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    // SAFETY: the kernel copies the instructions, which outlive the call.
    let done = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program) };
    Errno::result(done).map(drop)
}

/// The part of the program for one architecture. It always decides.
fn part(seccomp: &LinuxSeccomp, arch: Arch) -> Result<Vec<sock_filter>, String> {
    let otherwise = always(seccomp.default_action(), seccomp.default_errno_ret());
    let mut calls: BTreeMap<u32, Vec<Rule>> = BTreeMap::new();
    for call in seccomp.syscalls().iter().flatten() {
        let condition = match call.args().as_deref().unwrap_or_default() {
            [] => None,
            [argument] => Some(condition(argument)?),
            _ => return Err(format!("a seccomp rule for {:?} has several conditions", call.names())),
        };
        let rule = Rule { condition, ..always(call.action(), call.errno_ret()) };
        for number in call.names().iter().filter_map(|name| number(arch, name)) {
            calls.entry(number).or_default().push(rule.clone());
        }
    }
    let mut ranges = ranges(calls, &otherwise);
    extend(&mut ranges, u32::MAX, vec![unknown()]);
    Ok(std::iter::once(step(LOAD, NUMBER)).chain(search(&ranges)?).collect())
}

/// Finds the range of the loaded number by binary search, and runs its rules.
///
/// The kernel runs a new filter once for every system call, to cache its decisions. A linear search took a millisecond for that.
fn search(ranges: &[(u32, Vec<Rule>)]) -> Result<Vec<sock_filter>, String> {
    let (lower, upper) = ranges.split_at(ranges.len() / 2);
    let Some((last, _)) = lower.last() else {
        return Ok(upper.iter().flat_map(|(_, rules)| rules).flat_map(instructions).collect());
    };
    let lower = search(lower)?;
    let mut program = match u8::try_from(lower.len()) {
        Ok(length) => vec![branch(IF_ABOVE, *last, length, 0)],
        Err(_) => {
            let length = u32::try_from(lower.len()).map_err(|error| error.to_string())?;
            vec![branch(IF_ABOVE, *last, 0, 1), step(JUMP, length)]
        }
    };
    program.extend(lower);
    program.extend(search(upper)?);
    Ok(program)
}

/// Rules by the last number that they are for; the first is zero, or follows the range before.
fn ranges(calls: BTreeMap<u32, Vec<Rule>>, otherwise: &Rule) -> Vec<(u32, Vec<Rule>)> {
    let mut ranges: Vec<(u32, Vec<Rule>)> = Vec::new();
    let mut next = 0;
    for (number, mut rules) in calls {
        rules.push(otherwise.clone());
        if number > next {
            let between = if number - next > GAP { unknown() } else { otherwise.clone() };
            extend(&mut ranges, number - 1, vec![between]);
        }
        extend(&mut ranges, number, rules);
        next = number + 1;
    }
    ranges
}

fn extend(ranges: &mut Vec<(u32, Vec<Rule>)>, number: u32, mut rules: Vec<Rule>) {
    // What follows a rule without a condition is never reached.
    let reached = rules.iter().position(|rule| rule.condition.is_none()).map_or(rules.len(), |last| last + 1);
    rules.truncate(reached);
    match ranges.last_mut() {
        Some((last, same)) if *same == rules => *last = number,
        _ => ranges.push((number, rules)),
    }
}

fn always(action: Action, errno: Option<u32>) -> Rule {
    Rule { condition: None, decision: action.as_u32(errno) }
}

/// Of calls that are newer than the rules: C libraries do without them where the kernel seems not to know them.
fn unknown() -> Rule {
    always(Action::ScmpActErrno, Some(libc::ENOSYS.cast_unsigned()))
}

fn condition(argument: &Argument) -> Result<Condition, String> {
    let half = |value: u64| {
        u32::try_from(value).map_err(|_| format!("a seccomp rule compares with {value}, which does not fit in 32 bits"))
    };
    let index = u32::try_from(argument.index()).ok().filter(|index| *index < 6);
    let offset = ARGUMENTS + 8 * index.ok_or("a seccomp rule has an argument index above 5")?;
    let value = half(argument.value())?;
    let plain = |jump, negated| Condition { offset, mask: u32::MAX, jump, value, negated };
    Ok(match argument.op() {
        Operator::ScmpCmpEq => plain(IF_EQUAL, false),
        Operator::ScmpCmpNe => plain(IF_EQUAL, true),
        Operator::ScmpCmpGt => plain(IF_ABOVE, false),
        Operator::ScmpCmpLe => plain(IF_ABOVE, true),
        Operator::ScmpCmpGe => plain(IF_AT_LEAST, false),
        Operator::ScmpCmpLt => plain(IF_AT_LEAST, true),
        Operator::ScmpCmpMaskedEq => {
            let expected = half(argument.value_two().unwrap_or(0))?;
            Condition { mask: value, value: expected, ..plain(IF_EQUAL, false) }
        }
    })
}

/// Decides, or falls through where the condition does not hold.
fn instructions(rule: &Rule) -> Vec<sock_filter> {
    let decide = step(DECIDE, rule.decision);
    let Some(Condition { offset, mask, jump, value, negated }) = rule.condition else { return vec![decide] };
    let compare = if negated { branch(jump, value, 1, 0) } else { branch(jump, value, 0, 1) };
    vec![step(LOAD, offset), step(AND, mask), compare, decide]
}

/// The number of a system call; `None` where the architecture has none of that name.
pub(super) fn number(arch: Arch, name: &str) -> Option<u32> {
    let number = match arch {
        Arch::ScmpArchX86_64 => name.parse::<x86_64::Sysno>().ok()?.id(),
        Arch::ScmpArchX86 => name.parse::<x86::Sysno>().ok()?.id(),
        // Profiles use the kernel's name, which the table lacks.
        Arch::ScmpArchAarch64 if name == "newfstatat" => aarch64::Sysno::fstatat.id(),
        Arch::ScmpArchAarch64 => name.parse::<aarch64::Sysno>().ok()?.id(),
        Arch::ScmpArchArm => match ARM_ONLY.iter().find(|(known, _)| *known == name) {
            Some((_, number)) => return Some(*number),
            None => name.parse::<arm::Sysno>().ok()?.id(),
        },
        _ => return None,
    };
    u32::try_from(number).ok()
}

fn step(code: u32, k: u32) -> sock_filter {
    branch(code, k, 0, 0)
}

/// Skips `yes` or `no` instructions.
#[allow(clippy::cast_possible_truncation, reason = "codes have eight bits")]
fn branch(code: u32, k: u32, yes: u8, no: u8) -> sock_filter {
    sock_filter { code: code as u16, jt: yes, jf: no, k }
}

#[cfg(test)]
mod tests;
