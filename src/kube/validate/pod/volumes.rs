//! Volumes of a pod: one source each, and what each source needs.

use std::collections::{BTreeMap, BTreeSet};

use super::legacy_volumes::{
    self, azure_disk, fibre_channel, flex_volume, flocker, iscsi, named_secret, partition, quobyte,
};
use super::{env, projected};
use crate::validate::causes::{Causes, FieldLimits, Limit};
use crate::validate::field::Field;
use crate::validate::{claim, names, syntax};
use shoal_model::CollectTree as _;

/// Volumes by name, with the kind of their source.
pub type Volumes<'v> = BTreeMap<&'v str, &'static str>;

/// A kind of source: what its fields must be, and what relates them to each other.
struct Source {
    kind: &'static str,
    limits: FieldLimits,
    rule: Option<fn(&Field, &mut Causes)>,
}

const fn plain(kind: &'static str, limits: FieldLimits) -> Source {
    Source { kind, limits, rule: None }
}

const fn ruled(kind: &'static str, limits: FieldLimits, rule: fn(&Field, &mut Causes)) -> Source {
    Source { kind, limits, rule: Some(rule) }
}

const HOST_PATH_TYPES: &[&str] =
    &["", "BlockDevice", "CharDevice", "Directory", "DirectoryOrCreate", "File", "FileOrCreate", "Socket"];

/// In the order in which Kubernetes looks for them: the first is the volume's, others are too many.
const SOURCES: &[Source] = &[
    ruled("emptyDir", &[], empty_dir),
    plain(
        "hostPath",
        &[
            ("path", Limit::Required),
            ("path", Limit::Text(syntax::without_backsteps)),
            ("type", Limit::OneOf(HOST_PATH_TYPES)),
        ],
    ),
    plain("gitRepo", &[("repository", Limit::Required), ("directory", Limit::Text(syntax::descending_path))]),
    ruled("gcePersistentDisk", &[("pdName", Limit::Required)], partition),
    ruled("awsElasticBlockStore", &[("volumeID", Limit::Required)], partition),
    ruled("secret", &[("secretName", Limit::Required), ("defaultMode", Limit::FileMode)], keys),
    plain(
        "nfs",
        &[("server", Limit::Required), ("path", Limit::Required), ("path", Limit::Name(syntax::absolute_path))],
    ),
    ruled("iscsi", &[("targetPortal", Limit::Required), ("iqn", Limit::Required), ("lun", legacy_volumes::LUN)], iscsi),
    plain("glusterfs", &[("endpoints", Limit::Required), ("path", Limit::Required)]),
    ruled("flocker", &[], flocker),
    plain("persistentVolumeClaim", &[("claimName", Limit::Required)]),
    plain("rbd", &[("monitors", Limit::Required), ("image", Limit::Required)]),
    ruled("cinder", &[("volumeID", Limit::Required)], named_secret),
    plain("cephfs", &[("monitors", Limit::Required)]),
    ruled("quobyte", &[], quobyte),
    ruled("downwardAPI", &[("defaultMode", Limit::FileMode)], downward_api),
    ruled("fc", &[], fibre_channel),
    ruled("flexVolume", &[("driver", Limit::Required)], flex_volume),
    ruled("configMap", &[("name", Limit::Required), ("defaultMode", Limit::FileMode)], keys),
    plain("azureFile", &[("secretName", Limit::Required), ("shareName", Limit::Required)]),
    plain("vsphereVolume", &[("volumePath", Limit::Required)]),
    plain("photonPersistentDisk", &[("pdID", Limit::Required)]),
    plain("portworxVolume", &[("volumeID", Limit::Required)]),
    ruled(
        "azureDisk",
        &[
            ("diskName", Limit::Required),
            ("diskURI", Limit::Required),
            ("cachingMode", Limit::OneOf(&["None", "ReadOnly", "ReadWrite"])),
            ("kind", Limit::OneOf(&["Dedicated", "Managed", "Shared"])),
        ],
        azure_disk,
    ),
    ruled(
        "storageos",
        &[
            ("volumeName", Limit::Required),
            ("volumeName", Limit::Text(syntax::label_name)),
            ("volumeNamespace", Limit::Text(syntax::label_name)),
        ],
        named_secret,
    ),
    ruled("projected", &[("defaultMode", Limit::FileMode)], projected::sources),
    plain("scaleIO", &[("gateway", Limit::Required), ("system", Limit::Required), ("volumeName", Limit::Required)]),
    ruled("csi", &[], csi),
    ruled("ephemeral", &[("volumeClaimTemplate", Limit::Required)], ephemeral),
    plain("image", &[("pullPolicy", Limit::OneOf(&["Always", "IfNotPresent", "Never"]))]),
];

/// Checks the volumes; those without a fault can be mounted. `pod` is the name of the pod, empty in a template.
pub fn volumes<'v>(volumes: &Field<'v, '_>, pod: &str, found: &mut Causes) -> Volumes<'v> {
    let mut good = Volumes::new();
    let ephemeral = volumes.items().filter(|volume| volume.get("ephemeral").is_set());
    let ephemeral: BTreeSet<&str> = ephemeral.map(|volume| volume.get("name").text()).collect_tree();
    for volume in volumes.items() {
        let (name, before) = (volume.get("name"), found.len());
        let kind = source(&volume.indexed(), pod, found);
        found.limit(&name, if name.is_empty() { Limit::Required } else { Limit::Name(syntax::label_name) });
        if good.contains_key(name.text()) {
            found.duplicate(&name);
        }
        if let Some(kind) = kind.filter(|_| found.len() == before && !found.is_full()) {
            good.insert(name.text(), kind);
        }
        claims_of_its_own(&ephemeral, &volume, pod, found);
    }
    good
}

fn source(volume: &Field, pod: &str, found: &mut Causes) -> Option<&'static str> {
    let mut given = SOURCES.iter().filter(|source| volume.get(source.kind).is_set());
    let Some(source) = given.next() else {
        found.required(volume, "must specify a volume type");
        return None;
    };
    let field = source_of(volume, source.kind);
    found.limits(&field, source.limits);
    if let Some(rule) = source.rule {
        rule(&field, found);
    }
    for other in given {
        found.forbidden(&volume.get(other.kind), "may not specify more than 1 volume type");
    }
    let reference = field.get("reference");
    if source.kind == "image" && !pod.is_empty() {
        found.limit(&reference, Limit::Required);
    }
    Some(source.kind)
}

/// Sources of persistent volumes, in the order in which Kubernetes looks for them.
pub const PERSISTENT: [&str; 22] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "glusterfs",
    "flocker",
    "nfs",
    "rbd",
    "quobyte",
    "cephfs",
    "iscsi",
    "cinder",
    "fc",
    "flexVolume",
    "azureFile",
    "vsphereVolume",
    "photonPersistentDisk",
    "portworxVolume",
    "azureDisk",
    "scaleIO",
    "local",
    "storageos",
    "csi",
];

/// The source of a persistent volume: one, and with what it needs.
pub fn persistent(spec: &Field, found: &mut Causes) -> Option<&'static str> {
    let mut given = PERSISTENT.into_iter().filter(|kind| spec.get(kind).is_set());
    let Some(kind) = given.next() else {
        found.required(spec, "must specify a volume type");
        return None;
    };
    let field = source_of(spec, kind);
    match kind {
        "local" => {
            found.limits(&field, &[("path", Limit::Required), ("path", Limit::Text(syntax::without_backsteps))]);
        }
        "csi" => {
            names::driver(&field.get("driver"), found);
            found.limit(&field.get("volumeHandle"), Limit::Required);
            let secrets = ["controllerPublish", "controllerExpand", "nodePublish", "nodeExpand"];
            secrets.iter().for_each(|use_| secret(&field.get(&format!("{use_}SecretRef")), found));
        }
        _ => {
            let known = SOURCES.iter().find(|source| source.kind == kind);
            found.limits(&field, known.map_or(&[], |source| source.limits));
            legacy_volumes::persistent(kind, &field, known.and_then(|source| source.rule), found);
        }
    }
    for other in given {
        found.forbidden(
            &spec.get(if other == "cephfs" { "cephFS" } else { other }),
            "may not specify more than 1 volume type",
        );
    }
    Some(kind)
}

/// A secret of another namespace.
fn secret(secret: &Field, found: &mut Causes) {
    if secret.is_set() {
        names::required(&secret.get("name"), syntax::subdomain_name, found);
        names::required(&secret.get("namespace"), syntax::label_name, found);
    }
}

/// A claim that is made for a volume of the pod has the pod's name in its own.
fn claims_of_its_own(ephemeral: &BTreeSet<&str>, volume: &Field, pod: &str, found: &mut Causes) {
    if pod.is_empty() {
        return;
    }
    let made_for = |volume: &Field| format!("{pod}-{}", volume.get("name").text());
    let name = volume.get("name");
    if volume.get("ephemeral").is_set() && !name.is_empty() {
        let claim = made_for(volume);
        for complaint in syntax::subdomain_name(&claim) {
            found.invalid(&name, &format!("PVC name {claim:?}: {complaint}"));
        }
    }
    let source = volume.get("persistentVolumeClaim");
    let claim = source.get("claimName");
    let volume_name = claim.text().strip_prefix(pod).and_then(|rest| rest.strip_prefix('-'));
    if volume_name.is_some_and(|name| ephemeral.contains(name)) {
        found.invalid(&claim, "must not reference a PVC that gets created for an ephemeral volume");
    }
}

fn empty_dir(source: &Field, found: &mut Causes) {
    let limit = source.get("sizeLimit");
    if limit.quantity().is_some_and(|size| size.nano < 0) {
        found.forbidden(&limit, "SizeLimit field must be a valid resource quantity");
    }
}

/// Keys of a config map or secret, and the files that show them.
pub fn keys(source: &Field, found: &mut Causes) {
    const KEY: FieldLimits = &[
        ("key", Limit::Required),
        ("path", Limit::Required),
        ("path", Limit::Text(syntax::volume_path)),
        ("mode", Limit::FileMode),
    ];
    source.get("items").items().for_each(|item| found.limits(&item, KEY));
}

/// Files that show fields of the pod.
pub fn downward_api(source: &Field, found: &mut Causes) {
    const FILE: FieldLimits = &[("path", Limit::Required), ("path", Limit::Text(syntax::volume_path))];
    for item in source.get("items").items() {
        // Kubernetes tells faults of a file on the source.
        let file = source.holding(item.value());
        found.limits(&file, FILE);
        env::file(&file, found);
        found.limit(&file.get("mode"), Limit::FileMode);
    }
}

fn csi(source: &Field, found: &mut Causes) {
    names::driver(&source.get("driver"), found);
    let secret = source.get("nodePublishSecretRef");
    if secret.is_set() {
        let name = secret.get("name");
        found.limit(&name, Limit::Required);
        found.limit(&source.get("name").holding(name.value()), Limit::Text(syntax::subdomain_name));
    }
}

fn ephemeral(source: &Field, found: &mut Causes) {
    let template = source.get("volumeClaimTemplate");
    if template.is_set() {
        claim::template(&template, found);
    }
}

/// A source, under the name that Kubernetes tells its faults by.
fn source_of<'v, 'p>(holder: &'p Field<'v, '_>, kind: &'p str) -> Field<'v, 'p> {
    let source = holder.get(kind);
    if kind == "gcePersistentDisk" { holder.get("persistentDisk").holding(source.value()) } else { source }
}
