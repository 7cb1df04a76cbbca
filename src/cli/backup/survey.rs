//! What the nodes' copies of a volume mean for a restore.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{StreamExt as _, stream};

use super::access::ApiHosts;
use shoal_actors::cluster::backups::volumes::VolumeInventory;
use shoal_archive::{HostedVolume, JobOutcome, JobVolume, NodeSurvey, SavedVolume, VolumeHosts as _};
use shoal_archive::{VolumeJob, VolumeKey, request_job};
use shoal_model::{CollectTree as _, Timestamp};
use shoal_plan::cluster::restore::placement::SurveyedNode;
use shoal_procedure::copies::{CopyPlace, NodeCopy};

pub(super) const MAX_PARALLEL_SURVEYS: usize = 32;
/// A restore from a file needs no node, so it waits only briefly for them.
const NOTE_TIMEOUT: Duration = Duration::from_secs(5);
/// The node walks all files of the volumes.
const MEASURE_TIMEOUT: Duration = Duration::from_mins(30);

/// How a node's data relates to a saved version. A restore prefers the node with the greatest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HeldData {
    Nothing,
    Staged,
    /// A volume of this name was recreated, and is empty.
    Blank,
    /// A volume of this name was recreated, and has files.
    Unrelated,
    /// The saved data at some time. Data whose identity is unknown counts as this.
    Same,
}

impl HeldData {
    pub(super) fn of(survey: &NodeSurvey, name: &str, saved: Option<&SavedVolume>) -> Self {
        let copy = |place| survey.copies.get(name)?.iter().find(|copy| copy.place == place);
        if !survey.present.contains(name) {
            return if copy(CopyPlace::Staged).is_some() { Self::Staged } else { Self::Nothing };
        }
        let pair = copy(CopyPlace::Live).zip(saved.and_then(|saved| saved.content.data.as_ref()));
        let differs =
            pair.is_some_and(|(live, saved)| live.data != *saved && live.data.created.0 != 0 && saved.created.0 != 0);
        match (differs, survey.empty.contains(name)) {
            (false, _) => Self::Same,
            (true, true) => Self::Blank,
            (true, false) => Self::Unrelated,
        }
    }
}

/// The nodes for the placement. A volume is present only on those with the best [`HeldData`] of it.
pub(super) fn candidates(
    surveys: &BTreeMap<String, NodeSurvey>,
    versions: &BTreeMap<String, SavedVolume>,
    current: &VolumeInventory,
) -> BTreeMap<String, SurveyedNode> {
    let holding = |survey: &NodeSurvey, name: &str| HeldData::of(survey, name, versions.get(name));
    let nodes = surveys.iter().map(|(node, survey)| {
        let is_best = |name: &&String| {
            let own = holding(survey, name);
            own != HeldData::Nothing && surveys.values().all(|other| holding(other, name) <= own)
        };
        let present = survey.present.iter().chain(survey.copies.keys()).filter(is_best).cloned().collect_tree();
        let is_schedulable = current.nodes.get(node) == Some(&true);
        (node.clone(), SurveyedNode { spare_bytes: survey.spare_bytes, present, is_schedulable })
    });
    nodes.collect_tree()
}

/// The volume's trash entries whose data is later than `time`, which is in RFC 3339 or empty.
pub(super) fn trashed_after<'a>(survey: &'a NodeSurvey, name: &str, time: &str) -> Vec<&'a NodeCopy> {
    let time = Timestamp::parse(time);
    let copies = survey.copies.get(name).into_iter().flatten();
    copies
        .filter(|copy| matches!(copy.place, CopyPlace::Trash | CopyPlace::Replaced) && Some(copy.time) > time)
        .collect()
}

pub(super) fn describe_trashed(node: &str, volume: &HostedVolume, adjective: &str, copy: &NodeCopy) -> String {
    let target = match volume.claim.split_once('/') {
        Some((namespace, name)) => format!("{name} -n {namespace}"),
        None => format!("pv/{}", volume.name),
    };
    format!(
        "the trash of node {node} has {adjective} data of volume {} ({}), from {}; until it expires, \
         `shoal volume recover {target} --copy {}` brings it back",
        volume.name,
        volume.claim,
        copy.time.rfc3339(),
        copy.id
    )
}

/// For a restore from a file, which has no volume data: the trash entries of the `volumes`.
pub(super) async fn find_in_trash(
    hosts: &ApiHosts<'_>,
    volumes: &[HostedVolume],
    current: &VolumeInventory,
) -> Vec<String> {
    let job = &VolumeJob::Survey(without_keys(volumes));
    let nodes = current.nodes.keys().filter(|_| !volumes.is_empty()).map(|node| async move {
        let mut notes = Vec::new();
        if let Some(JobOutcome::Surveyed(survey)) = ask(hosts, node, job, NOTE_TIMEOUT).await {
            for volume in volumes {
                let copies = trashed_after(&survey, &volume.name, "");
                notes.extend(copies.into_iter().map(|copy| describe_trashed(node, volume, "the", copy)));
            }
        }
        notes
    });
    stream::iter(nodes).buffered(MAX_PARALLEL_SURVEYS).concat().await
}

/// Why the trash of `node` cannot take the present data of all `volumes`.
pub(super) async fn trash_problem(hosts: &ApiHosts<'_>, node: &str, volumes: &[HostedVolume]) -> Option<&'static str> {
    if volumes.is_empty() {
        return None;
    }
    match ask(hosts, node, &VolumeJob::CheckTrash(without_keys(volumes)), MEASURE_TIMEOUT).await {
        Some(JobOutcome::FitsTrash(fits)) => {
            (!fits).then_some("the node's trash has no room for the existing data (undo.keep, undo.max_volume_bytes)")
        }
        _ => Some("the node did not confirm that it would keep the existing data, and may run an older release"),
    }
}

async fn ask(hosts: &ApiHosts<'_>, node: &str, job: &VolumeJob, timeout: Duration) -> Option<JobOutcome> {
    let request = async {
        let mut stream = hosts.connect(node).await.ok()?;
        request_job(&mut *stream, job).await.ok()
    };
    tokio::time::timeout(timeout, request).await.ok()?
}

fn without_keys(volumes: &[HostedVolume]) -> Vec<JobVolume> {
    let convert =
        |HostedVolume { name, object, .. }: HostedVolume| JobVolume { name, object, key: VolumeKey::default() };
    volumes.iter().cloned().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_procedure::copies::DataIdentity;

    fn data(created: i64) -> DataIdentity {
        DataIdentity { volume: "v".into(), created: Timestamp(created) }
    }

    fn survey(place: CopyPlace, created: i64) -> NodeSurvey {
        let [id, claim, path] = <[String; 3]>::default();
        let time = Timestamp(5_000_000);
        let copy = NodeCopy { place, volume: "v".into(), id, claim, data: data(created), time, bytes: None, path };
        let mut survey = NodeSurvey::default();
        survey.copies.insert("v".into(), vec![copy]);
        survey.present.extend((place == CopyPlace::Live).then(|| "v".to_owned()));
        survey
    }

    #[test]
    fn identity_decides_which_node_has_the_volume() {
        let mut saved = SavedVolume::default();
        saved.content.data = Some(data(1));
        let versions = BTreeMap::from([("v".to_owned(), saved)]);
        let mut surveys = BTreeMap::new();
        for (node, survey, holding) in [
            ("a", survey(CopyPlace::Staged, 1), HeldData::Staged),
            ("b", NodeSurvey { empty: ["v".into()].into(), ..survey(CopyPlace::Live, 2) }, HeldData::Blank),
            ("c", survey(CopyPlace::Live, 2), HeldData::Unrelated),
            ("d", survey(CopyPlace::Live, 1), HeldData::Same),
        ] {
            assert_eq!(HeldData::of(&survey, "v", versions.get("v")), holding);
            surveys.insert(node.to_owned(), survey);
            let mut nodes = candidates(&surveys, &versions, &VolumeInventory::default());
            nodes.retain(|_, node| !node.present.is_empty());
            assert_eq!(nodes.into_keys().collect::<String>(), node);
        }
        assert_eq!(HeldData::of(&survey(CopyPlace::Live, 0), "v", versions.get("v")), HeldData::Same);
    }

    #[test]
    fn only_trash_after_the_backup_is_newer() {
        let count = |place, time: &str| trashed_after(&survey(place, 1), "v", time).len();
        assert_eq!(count(CopyPlace::Trash, "1970-01-01T00:00:04Z"), 1);
        assert_eq!(count(CopyPlace::Trash, "1970-01-01T00:00:06Z"), 0);
        assert_eq!((count(CopyPlace::Replaced, ""), count(CopyPlace::Live, "")), (1, 0));
    }
}
