//! The Shoal binary that a copy pod runs as the sender, and its upload.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use shoal_archive::JobStream;
use shoal_runtime::images::configuration::architecture;
use shoal_runtime::images::toolbox::{interpreter, libraries, loaded_bytes};

/// Files are padded to whole blocks, so that `dd` finds their ends in one stream. The ELF loader ignores the padding.
const BLOCK_BYTES: u64 = 64 << 10;
const BINARY: &str = "shoal";
const LOADER: &str = "loader";
/// The arguments are the directory, the block size, and the name and block count of each file.
const RECEIVE_SCRIPT: &str = r#"set -e; cd "$1"; size=$2; shift 2
while [ $# -gt 0 ]; do dd of="$1" bs="$size" count="$2" iflag=fullblock; chmod 755 "$1"; shift 2; done; echo"#;

/// A binary with the libraries that it needs.
pub(super) struct SenderProgram {
    /// As a Node reports it.
    pub architecture: &'static str,
    files: Vec<ProgramFile>,
}

struct ProgramFile {
    name: String,
    file: File,
    size_bytes: u64,
}

impl SenderProgram {
    /// A dynamically linked binary gets the libraries of this process.
    pub(super) fn open(binary: &Path) -> io::Result<Self> {
        let mut program = Self { architecture: elf_architecture(binary)?, files: Vec::new() };
        program.add(BINARY, binary)?;
        let Some(loader) = interpreter(binary)? else { return Ok(program) };
        if program.architecture != architecture() || cfg!(target_feature = "crt-static") {
            return Err(io::Error::other("it is dynamically linked; use a release binary"));
        }
        program.add(LOADER, &loader)?;
        for library in libraries(binary)?.iter().filter(|library| **library != loader) {
            program.add(&library.file_name().unwrap_or_default().to_string_lossy(), library)?;
        }
        Ok(program)
    }

    /// The command that stores the data of [`Self::upload`] in `directory`.
    pub(super) fn receive_command(&self, directory: &str) -> Vec<String> {
        let mut command = Vec::from(["sh", "-c", RECEIVE_SCRIPT, "sh", directory].map(str::to_owned));
        command.push(BLOCK_BYTES.to_string());
        for file in &self.files {
            command.extend([file.name.clone(), file.size_bytes.div_ceil(BLOCK_BYTES).to_string()]);
        }
        command
    }

    /// The command that starts the uploaded binary.
    pub(super) fn run_command(&self, directory: &str) -> Vec<String> {
        let binary = format!("{directory}/{BINARY}");
        if self.files.len() == 1 {
            return vec![binary];
        }
        vec![format!("{directory}/{LOADER}"), "--library-path".to_owned(), directory.to_owned(), binary]
    }

    /// Sends the files to [`Self::receive_command`], and waits for its confirmation.
    pub(super) async fn upload(&self, stream: Box<dyn JobStream>) -> io::Result<()> {
        let (mut stdout, mut stdin) = tokio::io::split(stream);
        let send = async {
            for ProgramFile { file, size_bytes, .. } in &self.files {
                for offset in (0..*size_bytes).step_by(BLOCK_BYTES as usize) {
                    let mut block = vec![0; BLOCK_BYTES.min(size_bytes - offset) as usize];
                    file.read_exact_at(&mut block, offset)?;
                    block.resize(BLOCK_BYTES as usize, 0);
                    stdin.write_all(&block).await?;
                }
            }
            stdin.flush().await
        };
        tokio::try_join!(biased; stdout.read_u8(), send).map(drop)
    }

    fn add(&mut self, name: &str, path: &Path) -> io::Result<()> {
        let file = File::open(path)?;
        self.files.push(ProgramFile { name: name.to_owned(), size_bytes: loaded_bytes(&file)?, file });
        Ok(())
    }
}

/// Reads `e_machine`, see elf(5).
fn elf_architecture(binary: &Path) -> io::Result<&'static str> {
    let mut header = [0; 20];
    let length = File::open(binary)?.read_at(&mut header, 0)?;
    match (length == header.len() && header.starts_with(b"\x7fELF\x02"), header) {
        (true, [.., 62, 0]) => Ok("amd64"),
        (true, [.., 183, 0]) => Ok("arm64"),
        (true, [.., 243, 0]) => Ok("riscv64"),
        _ => Err(io::Error::other("it is not a Linux binary for amd64, arm64 or riscv64")),
    }
}

#[cfg(test)]
mod tests {
    use std::process::Stdio;
    use std::time::Duration;

    use tokio::process::Command;

    use super::*;

    fn command(words: Vec<String>) -> Command {
        let mut command = Command::new(&words[0]);
        command.args(&words[1..]).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).kill_on_drop(true);
        command
    }

    #[tokio::test]
    async fn import_uploads_a_runnable_binary() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = scratch.path().to_str().unwrap();
        let program = SenderProgram::open(Path::new("/proc/self/exe")).unwrap();
        let mut shell = command(program.receive_command(directory)).spawn().unwrap();
        let stream = tokio::io::join(shell.stdout.take().unwrap(), shell.stdin.take().unwrap());
        tokio::time::timeout(Duration::from_mins(2), program.upload(Box::new(stream))).await.unwrap().unwrap();
        let listed = command(program.run_command(directory)).arg("--list").output().await.unwrap();
        assert!(String::from_utf8_lossy(&listed.stdout).contains("import_uploads_a_runnable_binary"));
    }

    #[test]
    fn import_rejects_a_copy_binary_that_is_no_program() {
        let error = SenderProgram::open(Path::new("/dev/null")).err().unwrap();
        assert!(error.to_string().contains("not a Linux binary"), "{error}");
    }
}
