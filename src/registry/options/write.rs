//! Options of create, update, patch and apply.

use super::{dry_run, refuse};
use crate::query::Query;
use shoal_kube::status::{Cause, Status};

/// What to do about fields that the schema does not know, and about fields that appear twice.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FieldValidation {
    /// Nothing.
    Ignore,
    /// Say it in `Warning` headers.
    #[default]
    Warn,
    /// Refuse the request.
    Strict,
}

/// Options of create, update and patch.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct WriteOptions {
    /// Go all the way, but write nothing.
    pub dry_run: bool,
    /// Unknown and duplicate fields.
    pub field_validation: FieldValidation,
    /// Who manages the fields; empty where the client does not say.
    pub field_manager: String,
    /// What the client calls itself.
    pub client: String,
    /// Whether an apply takes fields over from others.
    pub force: bool,
    /// Whether the request's verb is `patch`.
    pub is_patch: bool,
    /// Fields that the body had twice, as the decoder found them.
    pub duplicates: Vec<String>,
    /// Set if the caller may not create the object: the response to an update or an apply that finds none.
    pub creation_denial: Option<Box<Status>>,
}

impl WriteOptions {
    /// Reads `dryRun`, `fieldValidation`, `fieldManager`; `kind` says of which verb: `CreateOptions`, `UpdateOptions`.
    ///
    /// # Errors
    /// 422 with everything that is wrong.
    pub fn from_query(kind: &str, query: &Query) -> Result<Self, Status> {
        let mut causes = Vec::new();
        let options = Self::read(query, &mut causes);
        refuse(kind, causes).map(|()| options)
    }

    /// The same of a patch, which may be forced only where it is an apply.
    ///
    /// # Errors
    /// As [`Self::from_query`].
    pub fn of_patch(query: &Query) -> Result<Self, Status> {
        let mut causes = Vec::new();
        if query.has("force") {
            causes.push(Cause::forbidden("force", "may not be specified for non-apply patch"));
        }
        let options = Self { is_patch: true, ..Self::read(query, &mut causes) };
        refuse("PatchOptions", causes).map(|()| options)
    }

    /// The same of an apply, which needs a manager.
    ///
    /// # Errors
    /// As [`Self::from_query`].
    pub fn of_apply(query: &Query) -> Result<Self, Status> {
        let mut causes = Vec::new();
        let options = Self { force: query.flag("force"), is_patch: true, ..Self::read(query, &mut causes) };
        if options.field_manager.is_empty() {
            causes.push(Cause::required("fieldManager", "is required for apply patch"));
        }
        refuse("PatchOptions", causes).map(|()| options)
    }

    fn read(query: &Query, causes: &mut Vec<Cause>) -> Self {
        let field_manager = query.get("fieldManager").unwrap_or_default().to_owned();
        causes.extend(manager_faults(&field_manager));
        let dry_run = dry_run(query.all("dryRun"), causes);
        let field_validation = match query.get("fieldValidation") {
            None | Some("Warn") => FieldValidation::Warn,
            Some("Ignore") => FieldValidation::Ignore,
            Some("Strict") => FieldValidation::Strict,
            Some(other) => {
                let allowed = ["", "Ignore", "Strict", "Warn"];
                causes.push(Cause::not_supported("fieldValidation", &other.into(), &allowed));
                FieldValidation::Warn
            }
        };
        Self { dry_run, field_validation, field_manager, ..Self::default() }
    }
}

/// Bound on the name of a field manager, in bytes, as in Kubernetes.
const MAX_MANAGER_BYTES: usize = 128;

fn manager_faults(manager: &str) -> Vec<Cause> {
    let mut causes = Vec::new();
    if manager.len() > MAX_MANAGER_BYTES {
        causes.push(Cause::too_long("fieldManager", MAX_MANAGER_BYTES));
    }
    let printable = |c: char| c == ' ' || !(c.is_control() || c.is_whitespace());
    if let Some((at, character)) = manager.char_indices().find(|(_, character)| !printable(*character)) {
        let why = format!("invalid character U+{:04X} (at position {at})", u32::from(character));
        causes.push(Cause::invalid("fieldManager", &manager.into(), &why));
    }
    causes
}
