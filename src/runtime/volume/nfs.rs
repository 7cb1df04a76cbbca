//! The driver of `nfs` volumes: the kernel's client, one mount a pod.
//!
//! A call into a hard mount waits for as long as its server is away, so the node makes none: programs do, which it can kill.

use std::io;
use std::time::Duration;

use async_trait::async_trait;

use super::persistent::unless_missing;
use super::program::run_within;
use super::{MountPaths, NodeVolume, Publication, PublishedVolume, VolumeDriver, VolumeUsage};
use crate::{Error, mounts};
use shoal_node::volume::{ARCHIVE_ON_DELETE, FROM_ARCHIVE};

/// How long a server may take.
const ANSWERS_WITHIN: Duration = Duration::from_secs(30);
/// The limit of one attempt to change the export. A removal that takes longer continues in the next attempt.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(110);
/// Mounts the export `$1` with the options `$2`, and enters it. It runs in its own mount namespace, so no mount is left.
const ENTER_EXPORT: &str = r#"set -e
fail() { echo "$1" >&2; exit 1; }
command -v mount.nfs >/dev/null || fail "cannot run mount.nfs, which the node needs for this volume"
timeout -s KILL 30 mount.nfs "$1" /tmp -n -o "$2" && [ "$(stat -fc %T /tmp)" = nfs ] || fail "mount.nfs did not mount $1"
cd /tmp
"#;
/// NFS volumes have no `fsGroup`, so every user may write. A default ACL overrides the umask; some servers refuse `chmod`.
const CREATE_DIRECTORY: &str = r#"umask 0; mkdir -p "./$3"; chmod 777 "./$3" || true"#;
/// Sets `last` to the newest archive of the directory. A claim keeps its UID through an undo, so there may be several.
/// All but the first end with a time of ten digits.
const FIND_ARCHIVE: &str = r#"last=
for one in "./archived-$3" "./archived-$3"-??????????; do [ ! -e "$one" ] || last=$one; done
"#;
const ARCHIVE_DIRECTORY: &str = r#"[ ! -e "./$3" ] || exec mv -T "./$3" "./archived-$3${last:+-$(date +%s)}""#;
/// Prints [`NO_ARCHIVE`] if neither the directory nor an archive exists. The listing proves that the export is readable.
const RESTORE_ARCHIVE: &str = r#"[ ! -e "./$3" ] || exit 0
[ -z "$last" ] || exec mv -T "$last" "./$3"
ls -f >/dev/null
echo none"#;
const NO_ARCHIVE: &str = "none";
const REMOVE_DIRECTORY: &str = r#"exec rm -rf "./$3""#;

pub(super) struct NfsDriver;

#[async_trait]
impl VolumeDriver for NfsDriver {
    async fn provision(&self, volume: &NodeVolume) -> Result<bool, Error> {
        let script = if volume.attribute(FROM_ARCHIVE).is_empty() { CREATE_DIRECTORY } else { RESTORE_ARCHIVE };
        if change_export(volume, script).await?.ends_with(NO_ARCHIVE) {
            return Err(Error::NotFound(format!("the archive of {}", volume.attribute("path"))));
        }
        Ok(false)
    }

    async fn delete(&self, volume: &NodeVolume) -> Result<(), Error> {
        let archives = volume.attribute(ARCHIVE_ON_DELETE) != "false";
        change_export(volume, if archives { ARCHIVE_DIRECTORY } else { REMOVE_DIRECTORY }).await.map(drop)
    }

    async fn publish(&self, volume: &NodeVolume, publication: &Publication) -> Result<PublishedVolume, Error> {
        let (source, options) = arguments(volume, publication.read_only).map_err(Error::Config)?;
        let target = &publication.at.target;
        if !mounts::is_point(target).map_err(failed)? {
            std::fs::create_dir_all(target).map_err(failed)?;
            run_within(ANSWERS_WITHIN, "mount.nfs", &[&source, target, &"-n", &"-o", &options])
                .await
                .map_err(failed)?;
        }
        // With `bg` or `nofail` the program succeeds without a mount, and the pod would write to the node's disk.
        if !mounts::is_point(target).map_err(failed)? {
            return Err(Error::System(format!("mount.nfs did not mount {source}")));
        }
        Ok(PublishedVolume { path: target.clone(), ..PublishedVolume::default() })
    }

    /// Lazily: the kernel keeps what is not written yet until the server is back.
    async fn unpublish(&self, _: &NodeVolume, at: &MountPaths) -> Result<(), Error> {
        if mounts::is_point(&at.target).map_err(failed)? {
            run_within(ANSWERS_WITHIN, "umount", &[&"--lazy", &"--no-canonicalize", &"--internal-only", &at.target])
                .await
                .map_err(failed)?;
        }
        unless_missing(std::fs::remove_dir(&at.target)).map(drop).map_err(failed)
    }

    async fn usage(&self, _: &NodeVolume, at: &MountPaths) -> Result<Option<VolumeUsage>, Error> {
        let said =
            run_within(ANSWERS_WITHIN, "stat", &[&"-fc", &"%S %b %f %a %c %d", &at.target]).await.map_err(failed)?;
        let numbers: Vec<u64> = said.split(' ').filter_map(|number| number.parse().ok()).collect();
        Ok(numbers.try_into().ok().map(super::file_system::usage_of))
    }
}

/// Runs `script` in the parent of the volume's directory, whose name is `$3`. Returns its output.
async fn change_export(volume: &NodeVolume, script: &str) -> Result<String, Error> {
    let (export, directory) = split_path(volume).map_err(Error::Config)?;
    let mut parent = volume.clone();
    parent.attributes.insert("path".to_owned(), export.to_owned());
    parent.mount_options.retain(|option| option != "ro");
    let (source, options) = arguments(&parent, false).map_err(Error::Config)?;
    let script = format!("{ENTER_EXPORT}{FIND_ARCHIVE}{script}");
    run_within(CHANGE_TIMEOUT, "unshare", &[&"--mount", &"sh", &"-c", &script, &"sh", &source, &options, &directory])
        .await
        .map_err(failed)
}

/// The export and the directory of a provisioned volume. A copied PersistentVolume must not reclaim the original's data.
fn split_path(volume: &NodeVolume) -> Result<(&str, &str), String> {
    let path = volume.attribute("path");
    match path.rsplit_once('/').zip(volume.persistent_volume.as_ref()) {
        Some(((export, directory), name)) if directory.ends_with(&format!("-{name}")) => {
            Ok((if export.is_empty() { "/" } else { export }, directory))
        }
        _ => Err(format!("the directory {path} was not provisioned for this volume, so it is left unchanged")),
    }
}

/// Source and options for `mount.nfs`. The server's name may be a pod author's, and must not become an option.
fn arguments(volume: &NodeVolume, read_only: bool) -> Result<(String, String), String> {
    let (server, path) = (volume.attribute("server").trim_matches(['[', ']']), volume.attribute("path"));
    if server.starts_with('-') || !server.chars().all(|c| c.is_ascii_alphanumeric() || ".-_:".contains(c)) {
        return Err(format!("{server:?} is not a valid server name or address"));
    }
    if volume.block {
        return Err("an nfs volume cannot be a block device".to_owned());
    }
    // The node retries by itself. Whoever has the server could put the node's disk there as a device.
    let own = ["fg", "retry=0", "nodev"].into_iter().chain(read_only.then_some("ro"));
    let options: Vec<_> = volume.mount_options.iter().map(String::as_str).chain(own).collect();
    Ok((
        if server.contains(':') { format!("[{server}]:{path}") } else { format!("{server}:{path}") },
        options.join(","),
    ))
}

fn failed(error: io::Error) -> Error {
    Error::System(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directory_with_the_name_of_the_volume_is_changed() {
        for (path, export) in [("/x/a-pvc-1", Some("/x")), ("/a-pvc-1", Some("/")), ("/x/a-pvc-2", None), ("/a-pvc-1/..", None)] {
            let volume = NodeVolume { persistent_volume: Some("pvc-1".into()), ..NodeVolume::default() };
            assert_eq!(split_path(&volume.with("", &[("path", path)])).ok(), export.map(|export| (export, "a-pvc-1")));
        }
    }

    #[test]
    fn archiving_can_be_repeated_and_keeps_an_earlier_archive() {
        let export = tempfile::tempdir().unwrap();
        let archive = format!("cd \"$1\"\n{FIND_ARCHIVE}{ARCHIVE_DIRECTORY}");
        for name in ["first", "second"] {
            std::fs::create_dir_all(export.path().join("data").join(name)).unwrap();
            for _ in 0..2 {
                super::super::program::run("sh", &[&"-ec", &archive, &"sh", &export.path(), &"", &"data"]).unwrap();
            }
        }
        assert!(export.path().join("archived-data/first").exists() && !export.path().join("data").exists());
        assert_eq!(std::fs::read_dir(export.path()).unwrap().count(), 2);
    }

    #[test]
    fn the_newest_archive_is_renamed_back_once() {
        let export = tempfile::tempdir().unwrap();
        let run = |script: &str| {
            let script = format!("cd \"$1\"\n{FIND_ARCHIVE}{script}");
            super::super::program::run("sh", &[&"-ec", &script, &"sh", &export.path(), &"", &"data"]).unwrap()
        };
        std::fs::create_dir(export.path().join("archived-data-9-pvc-of-another-claim")).unwrap();
        assert_eq!(run(RESTORE_ARCHIVE), NO_ARCHIVE);
        for path in ["archived-data-1700000000/older", "data/newest"] {
            std::fs::create_dir_all(export.path().join(path)).unwrap();
        }
        run(ARCHIVE_DIRECTORY);
        assert!(!export.path().join("data").exists());
        assert_eq!([run(RESTORE_ARCHIVE), run(RESTORE_ARCHIVE)], ["", ""]);
        assert!(["data/newest", "archived-data-1700000000/older"].iter().all(|path| export.path().join(path).exists()));
    }

    #[test]
    fn a_server_is_a_name_or_an_address_and_never_an_option() {
        for (server, source) in
            [("a.b", Some("a.b:/x")), ("fd00::1", Some("[fd00::1]:/x")), ("-oremount", None), ("a,b", None)]
        {
            let volume = NodeVolume { mount_options: vec!["soft".into()], ..NodeVolume::default() };
            let found = arguments(&volume.with("", &[("server", server), ("path", "/x")]), true).ok();
            assert_eq!(found, source.map(|source| (source.into(), "soft,fg,retry=0,nodev,ro".into())));
        }
    }
}
