//! Every call to a driver that answers garbage, hangs, dies, refuses or lies.

use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::time::Duration;

use nix::mount::{MsFlags, mount};
use shoal_runtime::Error;
use shoal_runtime::csi::{CsiCall, CsiPlugins, Registrar, was_published, was_staged};
use shoal_runtime::volume::{Growth, MountPaths, NodeVolume, Publication};

use super::driver::{Driver, Fault, SOCKET};

const DEADLINE: Duration = Duration::from_mins(2);
const METHODS: &str = "GetInfo GetPluginInfo NodeGetInfo NotifyRegistrationStatus NodeGetCapabilities NodeStageVolume \
    NodePublishVolume NodeExpandVolume NodeGetVolumeStats NodeUnpublishVolume NodeUnstageVolume";

/// All calls, in the order of a volume's life.
async fn life(data: &Path) -> Result<Growth, Error> {
    let registrar = Registrar::at(data.join(SOCKET), DEADLINE);
    let plugin = registrar.plugin(&CsiPlugins::new(data.into())).await?;
    registrar.notify(None).await?;
    let volume = NodeVolume { handle: "disk".into(), persistent_volume: Some("v".into()), ..NodeVolume::default() };
    let at = MountPaths { staging: data.join("staging"), target: data.join("pod/mount"), ..MountPaths::default() };
    let user = Publication { at: at.clone(), ..Publication::default() };
    plugin.stage(&volume, &user, CsiCall::default()).await?;
    plugin.publish(&volume, &user, CsiCall::default()).await?;
    assert!(at.target.join("row").exists() && was_published(&at));
    let growth = plugin.grow(&volume, &at, CsiCall::default()).await?;
    let usage = plugin.usage(&volume, &at).await?.unwrap();
    assert_eq!([usage.capacity_bytes, usage.used_bytes, usage.available_bytes], [1000, 300, 700]);
    plugin.unpublish(&volume, &at).await?;
    plugin.unstage(&volume, &at.staging).await?;
    assert!(!was_published(&at) && !was_staged(&at.staging));
    Ok(growth)
}

#[tokio::test]
async fn a_spoilt_call_is_an_error_that_names_it_and_the_next_attempt_finds_the_data() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path();
    ["disk/row", "staging", "pod"].iter().try_for_each(|name| std::fs::create_dir_all(data.join(name))).unwrap();
    let driver = Driver::start("a", data, data, SOCKET);
    let faults = [Fault::Garbage, Fault::Hang, Fault::Die, Fault::Code(13)];
    let lies = [
        ("NodePublishVolume", "nothing is mounted"),
        ("NodeUnpublishVolume", "the driver left"),
        ("NodeUnstageVolume", "the driver left"),
    ];
    let cases = METHODS.split(' ').flat_map(|method| faults.map(|fault| (method, fault, method)));
    for (method, fault, expect) in cases.chain(lies.map(|(method, expect)| (method, Fault::Code(0), expect))) {
        driver.fail(method, fault);
        let skip_the_wait = async {
            while driver.has_faults_left() {
                tokio::time::sleep(Duration::from_millis(2)).await;
            }
            tokio::time::pause();
            tokio::time::advance(DEADLINE).await;
            tokio::time::resume();
        };
        let outcome = if fault == Fault::Hang { tokio::join!(life(data), skip_the_wait).0 } else { life(data).await };
        assert!(
            outcome.as_ref().is_err_and(|error| error.to_string().contains(expect)),
            "{method} {fault:?}: {outcome:?}"
        );
        assert_eq!((life(data).await.unwrap(), driver.mounts()), (Growth::Done, 0), "{method} {fault:?}");
    }
    driver.fail("NodeExpandVolume", Fault::Code(9));
    assert!(matches!(life(data).await, Ok(Growth::Offline(_))));
}

#[tokio::test]
async fn broken_fuse_mount_that_the_driver_overlooks_is_unmounted() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path();
    let _driver = Driver::start("a", data, data, SOCKET);
    let plugin = Registrar::at(data.join(SOCKET), DEADLINE).plugin(&CsiPlugins::new(data.into())).await.unwrap();
    let at = MountPaths { staging: data.join("staging"), target: data.join("pod/mount"), ..MountPaths::default() };
    let points = [at.target.clone(), at.staging.join("globalmount")];
    for point in &points {
        std::fs::create_dir_all(point).unwrap();
        // Closing the device disconnects the mount.
        let device = std::fs::File::options().read(true).write(true).open("/dev/fuse").unwrap();
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", device.as_raw_fd());
        mount(Some("test"), point, Some("fuse.test"), MsFlags::empty(), Some(options.as_str())).unwrap();
    }
    plugin.unpublish(&NodeVolume::default(), &at).await.unwrap();
    plugin.unstage(&NodeVolume::default(), &at.staging).await.unwrap();
    assert_eq!(points.map(|point| point.try_exists().unwrap()), [false, false]);
}
