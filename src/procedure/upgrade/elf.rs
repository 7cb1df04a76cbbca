//! Checks that a file is a complete Linux executable. The offsets are those of `Elf64_Ehdr` and `Elf64_Phdr` in elf(5).

/// The number of bytes at the start of a file that [`architecture`] needs.
pub const HEAD_BYTES: usize = 16 << 10;

/// The magic number, `ELFCLASS64` and `ELFDATA2LSB`.
const IDENTIFICATION: &[u8] = b"\x7fELF\x02\x01";

/// Why a file cannot be Shoal's binary.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ExecutableError {
    #[error("it is not a 64-bit Linux executable; pass the `shoal` binary itself, not a package or an archive")]
    NotExecutable,
    #[error("it is truncated: its headers describe {expected} bytes, but it has {found}; copy it again")]
    Truncated { expected: u64, found: u64 },
}

/// The architecture of a file of `size_bytes` that starts with `head`, spelled as in `std::env::consts::ARCH`.
pub fn architecture(head: &[u8], size_bytes: u64) -> Result<&'static str, ExecutableError> {
    if !head.starts_with(IDENTIFICATION) {
        return Err(ExecutableError::NotExecutable);
    }
    let field = |offset, length| number(head, offset, length).unwrap_or(0);
    let (segments, segment_bytes, segment_count) = (field(32, 8), field(54, 2), field(56, 2));
    let sections_end = field(40, 8).saturating_add(field(58, 2) * field(60, 2));
    let segment_ends = (0..segment_count).map(|index| {
        let entry = segments.saturating_add(index * segment_bytes);
        field(entry.saturating_add(8), 8).saturating_add(field(entry.saturating_add(32), 8))
    });
    let table_end = segments.saturating_add(segment_count * segment_bytes);
    let expected = segment_ends.chain([sections_end, table_end]).fold(64, u64::max);
    if expected > size_bytes {
        return Err(ExecutableError::Truncated { expected, found: size_bytes });
    }
    Ok(match field(18, 2) {
        21 => "powerpc64",
        62 => "x86_64",
        183 => "aarch64",
        243 => "riscv64",
        258 => "loongarch64",
        _ => "an unknown architecture",
    })
}

/// Converts a result of [`architecture`] to the name in the label `kubernetes.io/arch` and in the names of packages.
pub fn architecture_label(architecture: &str) -> &str {
    match architecture {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

fn number(bytes: &[u8], offset: u64, length: usize) -> Option<u64> {
    let digits = bytes.get(usize::try_from(offset).ok()?..)?.get(..length)?;
    Some(digits.iter().rev().fold(0, |value, byte| value << 8 | u64::from(*byte)))
}
