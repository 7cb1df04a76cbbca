//! The tasks that work on directories of the host: scheduled backups and the manifests directory.

use super::ClusterServices;
use crate::cluster::backups::automatic::AutomaticBackups;
use crate::cluster::backups::{BackupMetrics, Backups};
use crate::cluster::manifests::ManifestDirectory;
use crate::cluster::replica_writes::ReplicaWriter;
use crate::cluster::volume_copies::{CopyHolders, VolumeCopies};
use crate::cluster::volume_coverage::CoverageMetrics;
use crate::node::Core;
use crate::node::boot::mesh_stack::MeshStack;
use crate::pushed_images::copies::ImageCopyMetrics;
use crate::supervisor::Child;

impl ClusterServices<'_> {
    pub(super) fn directories(&self, core: &Core, body: &MeshStack) -> Vec<Child> {
        let writer =
            ReplicaWriter { registry: core.registry.clone(), mesh: body.mesh.clone(), agent: core.agent.clone() };
        let manifests = ManifestDirectory::child(self.settings, writer.clone());
        let automatic = AutomaticBackups::new(writer.clone(), body.live.clone(), self.settings.live());
        if body.follower.is_some() {
            return manifests.into_iter().chain(automatic.cleanup_child()).collect();
        }
        writer.export();
        let metrics = BackupMetrics(core.registry.store().clone());
        core.service.metrics.extend(|registry| registry.register_collector(Box::new(metrics)));
        let coverage = CoverageMetrics { store: core.registry.store().clone(), clock: self.world.clock.clone() };
        core.service.metrics.extend(|registry| registry.register_collector(Box::new(coverage)));
        let images = ImageCopyMetrics { store: core.registry.store().clone(), mesh: body.mesh.clone() };
        core.service.metrics.extend(|registry| registry.register_collector(Box::new(images)));
        let holders = CopyHolders::new(writer.clone(), body.live.clone(), core.cache.clone(), self.settings.live());
        let backups = Backups { writer, live: body.live.clone(), settings: self.settings.live() };
        manifests.into_iter().chain([backups.child(), automatic.child(), VolumeCopies::child(holders)]).collect()
    }
}
