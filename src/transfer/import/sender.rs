//! Reads the directory of an import, and sends it from a pod of the source cluster. It changes nothing there.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::os::fd::AsFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;

use nix::fcntl::{FcntlArg, fcntl};

use super::packet::{BATCH_BYTES, HEARTBEAT_INTERVAL, IMPORT_VERSION, SILENCE_TIMEOUT, malformed};
use super::packet::{ImportMessage, ImportPacket, ImportPass, ImportProgress, PassSummary, SentPass};
use crate::frame::{CopyFrame, Discard, FrameCodec, FrameSink};
use crate::source::CopySource;
use crate::survey::used_bytes;

/// The hidden command that calls [`run_sender`] with its one argument.
pub const SENDER_COMMAND: &str = "import-sender";
const QUEUED_PACKETS: usize = 4;
/// The default of `fs.pipe-max-size`.
const PIPE_BYTES: i32 = 1 << 20;

/// The directory that is imported.
pub(crate) struct OriginalDirectory {
    path: PathBuf,
    identity: (u64, u64),
    source: CopySource,
}

struct PacketSink<'a> {
    codec: FrameCodec,
    batch: ImportPacket,
    output: &'a SyncSender<ImportPacket>,
}

/// Reads commands from stdin and writes packets to stdout, until the client closes stdin or falls silent.
pub fn run_sender(directory: &Path) -> ExitCode {
    // `Stdout` would search the data for line ends.
    let served = io::stdout().as_fd().try_clone_to_owned().and_then(|output| {
        let _ = fcntl(&output, FcntlArg::F_SETPIPE_SZ(PIPE_BYTES));
        serve(directory, Box::new(io::stdin()), Box::new(File::from(output)))
    });
    if served.is_ok() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

pub(crate) fn serve(
    directory: &Path,
    mut input: Box<dyn Read + Send>,
    mut output: Box<dyn Write + Send>,
) -> io::Result<()> {
    let progress = Arc::new(ImportProgress::default());
    let (received, commands) = sync_channel(1);
    let (packets, queued) = sync_channel(QUEUED_PACKETS);
    let shared = progress.clone();
    // Not joined, because the read from a lost client never returns.
    thread::Builder::new().spawn(move || {
        read_commands(&mut *input, &received);
        shared.cancel();
    })?;
    let shared = progress.clone();
    let writer = thread::Builder::new().spawn(move || write_packets(&mut *output, &queued, &shared))?;
    let served = run_commands(directory, &commands, &packets, &progress);
    if let Err(error) = &served {
        let _ = packets.send(ImportPacket::of(&ImportMessage::Failed(error.to_string()))?);
    }
    drop(packets);
    served.and(writer.join().unwrap_or_else(|_| Err(io::Error::other("the writer panicked"))))
}

impl OriginalDirectory {
    pub(crate) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self { path: path.to_owned(), identity: identify(path)?, source: CopySource::open(path)? })
    }

    pub(crate) fn send(
        &mut self,
        pass: ImportPass,
        sink: &mut dyn FrameSink,
        progress: &ImportProgress,
    ) -> io::Result<SentPass> {
        let report = self.source.pass(sink, &|| progress.step())?;
        // The empty mount point of an unmounted volume must not pass for its data.
        if identify(&self.path)? != self.identity {
            return Err(io::Error::other(format!("{} was replaced or unmounted during the copy", self.path.display())));
        }
        let summary =
            PassSummary { entries: report.entries, total_bytes: report.total_bytes, sent_bytes: report.sent_bytes };
        Ok(SentPass { pass, digest: self.source.digest(), summary })
    }

    /// Fails if the directory has changed since `sent`, and that was the last pass.
    pub(crate) fn check_stopped(&mut self, sent: &SentPass, progress: &ImportProgress) -> io::Result<()> {
        if sent.pass == ImportPass::Last && self.send(sent.pass, &mut Discard, progress)?.digest != sent.digest {
            return Err(io::Error::other("a process still writes to the volume; stop it, and repeat the import"));
        }
        Ok(())
    }
}

impl FrameSink for PacketSink<'_> {
    fn send(&mut self, frame: CopyFrame) -> io::Result<()> {
        self.batch.push_frame(&self.codec.encode(&frame)?);
        if self.batch.as_bytes().len() < BATCH_BYTES {
            return Ok(());
        }
        enqueue(self.output, std::mem::replace(&mut self.batch, ImportPacket::for_frames()))
    }
}

fn run_commands(
    directory: &Path,
    commands: &Receiver<Option<ImportMessage>>,
    output: &SyncSender<ImportPacket>,
    progress: &ImportProgress,
) -> io::Result<()> {
    let mut original = OriginalDirectory::open(directory)?;
    let hello = ImportMessage::Hello { version: IMPORT_VERSION, used_bytes: used_bytes(directory)? };
    enqueue(output, ImportPacket::of(&hello)?)?;
    loop {
        match commands.recv_timeout(SILENCE_TIMEOUT) {
            Ok(Some(ImportMessage::Heartbeat { .. })) => {}
            Ok(Some(ImportMessage::Start(pass))) => {
                let mut sink = PacketSink { codec: FrameCodec::new()?, batch: ImportPacket::for_frames(), output };
                let sent = original.send(pass, &mut sink, progress)?;
                enqueue(output, sink.batch)?;
                original.check_stopped(&sent, progress)?;
                enqueue(output, ImportPacket::of(&ImportMessage::Sent(sent))?)?;
            }
            Ok(_) => return Err(malformed()),
            Err(RecvTimeoutError::Timeout) => return Err(io::Error::other("the connection to the client timed out")),
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        }
    }
}

/// `None` stands for input that is not a message.
fn read_commands(input: &mut dyn Read, commands: &SyncSender<Option<ImportMessage>>) {
    loop {
        let command = match ImportPacket::read(input).and_then(|packet| packet.message()) {
            Err(error) if error.kind() != io::ErrorKind::InvalidData => return,
            command => command.ok().flatten(),
        };
        // Heartbeats must not fill the pipe during a long pass.
        if matches!(command, Some(ImportMessage::Heartbeat { .. })) {
            let _ = commands.try_send(command);
        } else if commands.send(command).is_err() {
            return;
        }
    }
}

fn write_packets(output: &mut dyn Write, queued: &Receiver<ImportPacket>, progress: &ImportProgress) -> io::Result<()> {
    loop {
        let packet = match queued.recv_timeout(HEARTBEAT_INTERVAL) {
            Ok(packet) => packet,
            Err(RecvTimeoutError::Timeout) => ImportPacket::of(&progress.heartbeat())?,
            Err(RecvTimeoutError::Disconnected) => return Ok(()),
        };
        output.write_all(packet.as_bytes())?;
    }
}

fn enqueue(output: &SyncSender<ImportPacket>, packet: ImportPacket) -> io::Result<()> {
    output.send(packet).map_err(|_| io::ErrorKind::BrokenPipe.into())
}

/// The device and the inode. A deleted directory that is still mounted in the pod looks empty, and has no links.
fn identify(path: &Path) -> io::Result<(u64, u64)> {
    match fs::metadata(path) {
        Ok(found) if found.is_dir() && found.nlink() > 0 => Ok((found.dev(), found.ino())),
        Ok(_) => Err(io::Error::other(format!("{} is not a directory, or was deleted", path.display()))),
        Err(error) => Err(io::Error::new(error.kind(), format!("failed to read {}: {error}", path.display()))),
    }
}
