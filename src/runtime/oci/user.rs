//! Finds the user of a container in its image's `/etc/passwd` and `/etc/group`.

use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use serde_json::Value;
use shoal_node::pod::ProcessUser;

use crate::Error;
use crate::container::Security;
use crate::images::layer::LayerStack;

/// Bytes of a passwd or group file that are looked at.
const FILE_LIMIT: u64 = 1 << 20;

/// Largest id of a user or group, as Kubernetes and other runtimes have it. The kernel takes 4294967295 for "as before":
/// who asks for that would stay root.
const LARGEST_ID: u32 = 2_147_483_647;

/// A numeric user.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// Further groups, sorted.
    pub additional_gids: Vec<u32>,
}

/// The user database of an image.
#[derive(Debug, Clone, Default)]
pub struct Database {
    passwd: String,
    group: String,
}

impl Database {
    /// Reads it from unpacked layers, topmost first. A layer that removes a file hides it in those below. Symbolic links
    /// are resolved inside the image, so that it cannot point at the node's own files.
    pub fn read(layers: &[PathBuf]) -> Self {
        Self { passwd: read_file(layers, "/etc/passwd"), group: read_file(layers, "/etc/group") }
    }

    /// Who `security` and the image's `USER` ask for.
    pub fn resolve(&self, image_user: &str, security: &Security) -> Result<User, Error> {
        let image_user = security.image_user.as_deref().unwrap_or(image_user);
        let (name, group) = image_user.split_once(':').map_or((image_user, None), |(u, g)| (u, Some(g)));
        let asked = security.run_as_user.map(|uid| uid.to_string());
        let name = asked.as_deref().unwrap_or(if name.is_empty() { "0" } else { name });
        let entry = self.passwd_entry(name);
        let uid = match (&entry, id(name)) {
            (_, Some(uid)) => uid,
            (Some(entry), _) => entry.uid,
            (None, None) => {
                return Err(Error::Create(format!("unable to find user {name}: no matching entries in passwd file")));
            }
        };
        // The image's group belongs to the image's user.
        let group = group.filter(|group| !group.is_empty() && security.run_as_user.is_none());
        let gid = match (security.run_as_group, group) {
            (Some(gid), _) => gid,
            (None, Some(group)) => self.gid(group)?,
            (None, None) => entry.as_ref().map_or(0, |entry| entry.gid),
        };
        let of_image = entry.filter(|_| !security.strict_groups);
        let mut additional_gids = of_image.map(|entry| self.groups_of(&entry.name)).unwrap_or_default();
        additional_gids.extend(&security.supplemental_groups);
        additional_gids.push(gid);
        additional_gids.sort_unstable();
        additional_gids.dedup();
        if additional_gids.last().is_some_and(|gid| *gid > LARGEST_ID) {
            return Err(Error::Create(format!("group IDs must not exceed {LARGEST_ID}")));
        }
        Ok(User { uid, gid, additional_gids })
    }

    fn passwd_entry(&self, name: &str) -> Option<Entry> {
        let matches = |entry: &Entry| id(name).map_or(entry.name == name, |uid| entry.uid == uid);
        records(&self.passwd).filter_map(Entry::parse).find(matches)
    }

    fn gid(&self, group: &str) -> Result<u32, Error> {
        if let Some(gid) = id(group) {
            return Ok(gid);
        }
        let found = records(&self.group).find_map(|line| {
            let mut fields = line.split(':');
            (fields.next()? == group).then(|| id(fields.nth(1)?))?
        });
        found.ok_or_else(|| Error::Create(format!("unable to find group {group}: no matching entries in group file")))
    }

    fn groups_of(&self, name: &str) -> Vec<u32> {
        let member = |line: &str| -> Option<u32> {
            let mut fields = line.split(':');
            // As in containerd, the group with the user's own name is never a supplementary group.
            fields.next().filter(|group| *group != name)?;
            let gid = id(fields.nth(1)?)?;
            fields.next()?.split(',').any(|member| member == name).then_some(gid)
        };
        records(&self.group).filter_map(member).collect()
    }
}

/// The user in an OCI runtime spec.
pub fn of_spec(spec: &Value) -> Option<ProcessUser> {
    let user = spec.pointer("/process/user")?;
    let groups = user.get("additionalGids").and_then(Value::as_array).into_iter().flatten();
    Some(ProcessUser {
        uid: user.get("uid")?.as_i64()?,
        gid: user.get("gid")?.as_i64()?,
        supplemental_groups: groups.filter_map(Value::as_i64).collect(),
    })
}

struct Entry {
    name: String,
    uid: u32,
    gid: u32,
}

impl Entry {
    fn parse(line: &str) -> Option<Self> {
        let mut fields = line.split(':');
        let name = fields.next()?.to_owned();
        let mut numbers = fields.skip(1).map(id);
        Some(Self { name, uid: numbers.next()??, gid: numbers.next()?? })
    }
}

fn id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id <= LARGEST_ID)
}

/// The lines of a passwd or group file, without comments and surrounding white space.
fn records(text: &str) -> impl Iterator<Item = &str> {
    text.lines().map(str::trim).filter(|line| !line.starts_with('#'))
}

fn read_file(layers: &[PathBuf], path: &str) -> String {
    match LayerStack(layers).follow(Path::new(path)) {
        Ok(Some(found)) if found.metadata.is_file() => read_bounded(&found.source),
        _ => String::new(),
    }
}

fn read_bounded(path: &Path) -> String {
    let mut text = Vec::new();
    match fs::File::open(path).and_then(|file| file.take(FILE_LIMIT).read_to_end(&mut text)) {
        Ok(_) => String::from_utf8_lossy(&text).into_owned(),
        Err(_) => String::new(),
    }
}
