//! The device filter of a container on cgroup v2, where it is a BPF program instead of `devices.allow`.
//!
//! Containers may make device nodes (`CAP_MKNOD`): without the filter one could open the machine's disk. `libcontainer` installs
//! one only with a C library.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd};
use std::path::Path;

use nix::errno::Errno;
use nix::libc;
use serde_json::Value;

/// Character devices that every container may open, by major and minor (`None`: all): null, zero, full, random, urandom, tty,
/// ptmx, tun and terminals.
const ALLOWED: [(i32, Option<i32>); 9] = [
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    (5, Some(0)),
    (5, Some(2)),
    (10, Some(200)),
    (136, None),
];

// Numbers of `linux/bpf.h`.
const PROG_LOAD: libc::c_int = 5;
const PROG_ATTACH: libc::c_int = 8;
const PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const ATTACH_CGROUP_DEVICE: u32 = 6;
const F_ALLOW_MULTI: u32 = 2;
const ACCESS_MKNOD: i32 = 1;
const ACCESS_READ: i32 = 2;
const ACCESS_WRITE: i32 = 4;
const DEVICE_BLOCK: i32 = 1;
const DEVICE_CHAR: i32 = 2;
const LOAD_WORD: u8 = 0x61;
const AND: u8 = 0x57;
const SHIFT_RIGHT: u8 = 0x77;
const SET: u8 = 0xb7;
const SKIP_UNLESS_EQUAL: u8 = 0x55;
const EXIT: u8 = 0x95;

// Registers.
const VERDICT: u8 = 0;
const CONTEXT: u8 = 1;
const ACCESS: u8 = 2;
const KIND: u8 = 3;
const MAJOR: u8 = 4;
const MINOR: u8 = 5;

/// `struct bpf_insn` on little-endian machines: operation, source and destination registers, offset, value.
#[repr(C)]
struct Instruction(u8, u8, i16, i32);

/// The start of `union bpf_attr` for [`PROG_LOAD`].
#[repr(C)]
struct Load {
    kind: u32,
    count: u32,
    instructions: u64,
    license: u64,
}

/// Lets the processes of the group `path` open only the devices that every container has, and the devices of the
/// OCI `rules`. The filter goes with the group.
pub fn restrict(path: &Path, rules: &[Value]) -> io::Result<()> {
    let group = File::open(Path::new(super::MOUNT).join(path.strip_prefix("/").unwrap_or(path)))?;
    let program = program(rules);
    let load = Load {
        kind: PROG_TYPE_CGROUP_DEVICE,
        count: u32::try_from(program.len()).map_err(io::Error::other)?,
        instructions: program.as_ptr() as u64,
        license: c"".as_ptr() as u64,
    };
    // SAFETY: the kernel has just made this descriptor for this process.
    let loaded = unsafe { OwnedFd::from_raw_fd(bpf(PROG_LOAD, &load)?) };
    let attach =
        [group.as_raw_fd().cast_unsigned(), loaded.as_raw_fd().cast_unsigned(), ATTACH_CGROUP_DEVICE, F_ALLOW_MULTI];
    bpf(PROG_ATTACH, &attach).map(drop)
}

/// Its context is three words: access and kind in one, major, minor.
fn program(rules: &[Value]) -> Vec<Instruction> {
    let load = |register: u8, offset| Instruction(LOAD_WORD, (CONTEXT << 4) | register, offset, 0);
    let mut program = vec![load(ACCESS, 0), load(KIND, 0), load(MAJOR, 4), load(MINOR, 8)];
    program.extend([Instruction(SHIFT_RIGHT, ACCESS, 0, 16), Instruction(AND, KIND, 0, 0xffff)]);
    program.extend(rule(&[(ACCESS, ACCESS_MKNOD)], true));
    for (major, minor) in ALLOWED {
        let mut conditions = vec![(KIND, DEVICE_CHAR), (MAJOR, major)];
        conditions.extend(minor.map(|minor| (MINOR, minor)));
        program.extend(rule(&conditions, true));
    }
    program.extend(rules.iter().filter_map(device_rule).flatten());
    program.extend(rule(&[], false));
    program
}

/// `None` unless the OCI rule lets the container open one device.
fn device_rule(given: &Value) -> Option<Vec<Instruction>> {
    let number = |name: &str| i32::try_from(given.get(name)?.as_i64()?).ok();
    let kind = match given.get("type")?.as_str()? {
        "b" => DEVICE_BLOCK,
        "c" => DEVICE_CHAR,
        _ => return None,
    };
    let mut conditions = vec![(KIND, kind), (MAJOR, number("major")?), (MINOR, number("minor")?)];
    let access = given.get("access")?.as_str()?;
    match (access.contains('r'), access.contains('w')) {
        (true, true) => {}
        (true, false) => conditions.push((ACCESS, ACCESS_READ)),
        (false, true) => conditions.push((ACCESS, ACCESS_WRITE)),
        (false, false) => return None,
    }
    (given.get("allow")? == true).then(|| rule(&conditions, true))
}

/// Ends the program with `allow` where each register has its value. Built from its end, which the jumps count to.
fn rule(conditions: &[(u8, i32)], allow: bool) -> Vec<Instruction> {
    let mut rule = vec![Instruction(EXIT, 0, 0, 0), Instruction(SET, VERDICT, 0, allow.into())];
    let tests = conditions.iter().zip(2..);
    rule.extend(tests.map(|((register, value), rest)| Instruction(SKIP_UNLESS_EQUAL, *register, rest, *value)));
    rule.reverse();
    rule
}

fn bpf<T>(command: libc::c_int, attributes: &T) -> io::Result<i32> {
    // SAFETY: for these commands the kernel only reads the attributes and what they point to, and checks the addresses.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attributes), size_of::<T>()) };
    i32::try_from(Errno::result(result)?).map_err(io::Error::other)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn device_filter_allows_only_the_access_of_each_rule() {
        let cases = [
            ("c", "rwm", Some((DEVICE_CHAR, None))),
            ("b", "rw", Some((DEVICE_BLOCK, None))),
            ("c", "rm", Some((DEVICE_CHAR, Some(ACCESS_READ)))),
            ("b", "w", Some((DEVICE_BLOCK, Some(ACCESS_WRITE)))),
            ("c", "m", None),
        ];
        for (kind, access, expected) in cases {
            let given = serde_json::json!({ "allow": true, "type": kind, "major": 195, "minor": 1, "access": access });
            let compared = device_rule(&given).map(|rule| {
                let tests = rule.into_iter().filter(|instruction| instruction.0 == SKIP_UNLESS_EQUAL);
                tests.map(|instruction| (instruction.1, instruction.3)).collect::<Vec<_>>()
            });
            let expected = expected.map(|(kind, access)| {
                let access = access.map(|access| (ACCESS, access));
                access.into_iter().chain([(MINOR, 1), (MAJOR, 195), (KIND, kind)]).collect::<Vec<_>>()
            });
            assert_eq!(compared, expected, "{given}");
        }
    }
}
