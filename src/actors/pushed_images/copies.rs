//! Reports the pushed images that lack copies, for `shoal status`, the metrics and the removal of a node.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use super::record::StoredCatalog;
use shoal_kube::status::Status;
use shoal_mesh::handle::Mesh;
use shoal_mesh::member::Life;
use shoal_model::{NodeId, SharedSort as _};
use shoal_plan::cluster::status::ImageCopies;
use shoal_procedure::image_catalog::COPIES;
use shoal_procedure::image_upkeep::{describe, live_copies};
use shoal_store::Store;

/// The most images that a report names.
const MAX_NAMED: usize = 100;

/// Evaluates the local replica at each scrape.
pub struct ImageCopyMetrics {
    pub store: Store,
    pub mesh: Mesh,
}

/// `None` without pushed images, and on a worker.
pub fn evaluate(store: &Store, mesh: &Mesh) -> Option<ImageCopies> {
    let view = mesh.view().borrow().clone();
    let wanted = view.members.values().filter(|member| member.life != Life::Left).count().clamp(1, COPIES);
    let mut counted = Vec::new();
    for StoredCatalog { catalog, .. } in StoredCatalog::all(store).ok()?.iter().filter(|one| one.is_current(store)) {
        for image in &catalog.images {
            counted.push((describe(catalog, image), live_copies(image, &|node| view.reaches(&NodeId(node.into())))));
        }
    }
    let total = counted.len();
    counted.retain(|(_, copies)| *copies < wanted);
    counted.shared_sort_by(|one, other| one.1.cmp(&other.1));
    let mut report = ImageCopies { total, lacking: counted.len(), ..ImageCopies::default() };
    report.copies.extend(counted.into_iter().take(MAX_NAMED));
    (total > 0).then_some(report)
}

/// The images that `node` holds and no other reachable node does.
pub fn last_copies(store: &Store, node: &str, is_live: &dyn Fn(&str) -> bool) -> Result<Vec<String>, Status> {
    let mut references = Vec::new();
    for StoredCatalog { catalog, .. } in StoredCatalog::all(store)? {
        let held = catalog.images.iter().filter(|image| image.nodes.iter().any(|holder| holder == node));
        let last = held.filter(|image| live_copies(image, &|other| other != node && is_live(other)) == 0);
        references.extend(last.map(|image| describe(&catalog, image)));
    }
    Ok(references)
}

impl Collector for ImageCopyMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        let report = evaluate(&self.store, &self.mesh).unwrap_or_default();
        let help = "Pushed images that are on too few reachable nodes";
        let total = encoder.encode_descriptor("shoal_pushed_images_lacking_copies", help, None, MetricType::Gauge)?;
        ConstGauge::new(report.lacking as i64).encode(total)?;
        let help = "Reachable copies of up to 100 pushed images that lack copies, by the label image";
        let mut family = encoder.encode_descriptor("shoal_pushed_image_copies", help, None, MetricType::Gauge)?;
        for (image, copies) in &report.copies {
            ConstGauge::new(*copies as i64).encode(family.encode_family(&[("image", image.as_str())])?)?;
        }
        Ok(())
    }
}

impl fmt::Debug for ImageCopyMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ImageCopyMetrics")
    }
}
