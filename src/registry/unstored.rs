//! Request admission for requests that store nothing: reviews, token requests and connections.

use serde_json::{Map, Value};

use crate::Registry;
use crate::caller::Caller;
use crate::options::WriteOptions;
use crate::query::Query;
use crate::target::ResourceRef;
use shoal_kube::status::Status;

/// How a field of a connection's options is given in the URL.
#[derive(Clone, Copy)]
enum Parameter {
    Flag,
    Text,
    /// A repeated parameter.
    Texts,
    /// A comma-separated list.
    Ports,
    /// The rest of the path, after `/proxy`.
    Path,
}

/// The fields of `PodExecOptions`. `PodAttachOptions` has all but the first.
const EXEC: [(&str, Parameter); 6] = [
    ("command", Parameter::Texts),
    ("container", Parameter::Text),
    ("stdin", Parameter::Flag),
    ("stdout", Parameter::Flag),
    ("stderr", Parameter::Flag),
    ("tty", Parameter::Flag),
];

impl Registry {
    /// Admits the create of a review or a `TokenRequest`, and may mutate it. Returns the warnings.
    pub async fn admit_create(
        &self,
        caller: &Caller,
        target: &ResourceRef<'_>,
        object: &mut Value,
        options: &WriteOptions,
    ) -> Result<Vec<String>, Status> {
        self.pipeline(caller, *target).admit_unstored(object, Some(options)).await
    }

    /// Admits an exec, attach, portforward or proxy request. Plugins see its options, such as a `PodExecOptions`, and their
    /// mutations are written back to `query` and `path`. Returns the warnings.
    pub async fn admit_connect(
        &self,
        caller: &Caller,
        target: &ResourceRef<'_>,
        query: &mut Query,
        path: &mut String,
    ) -> Result<Vec<String>, Status> {
        let subresource = target.subresource.and_then(|name| target.resource.subresource(name));
        let subresource = subresource.ok_or_else(Status::no_such_path)?;
        let fields: &[(&str, Parameter)] = match subresource.name {
            "exec" => &EXEC,
            "attach" => &EXEC[1..],
            "portforward" => &[("ports", Parameter::Ports)],
            _ => &[("path", Parameter::Path)],
        };
        let mut requested = Map::new();
        requested.insert("apiVersion".into(), "v1".into());
        requested.insert("kind".into(), subresource.kind.into());
        for (name, parameter) in fields {
            requested.extend(parameter.read(name, query, path).map(|value| ((*name).to_owned(), value)));
        }
        let mut admitted = Value::Object(requested.clone());
        let warnings = self.pipeline(caller, *target).admit_unstored(&mut admitted, None).await?;
        for (name, parameter) in fields.iter().filter(|(name, _)| admitted.get(name) != requested.get(*name)) {
            parameter.write(name, admitted.get(name).unwrap_or(&Value::Null), query, path).ok_or_else(|| {
                Status::internal(format!("admission returned an invalid {}: wrong type of {name:?}", subresource.kind))
            })?;
        }
        Ok(warnings)
    }
}

impl Parameter {
    /// Returns `None` for an empty value, which Kubernetes omits.
    fn read(self, name: &str, query: &Query, path: &str) -> Option<Value> {
        let non_empty = |items: Vec<Value>| (!items.is_empty()).then(|| items.into());
        match self {
            Self::Flag => query.flag(name).then(|| true.into()),
            Self::Text => query.get(name).map(Value::from),
            Self::Texts => non_empty(query.all(name).map(Value::from).collect()),
            Self::Ports => {
                let ports = query.all(name).flat_map(|list| list.split(','));
                non_empty(ports.filter_map(|port| port.parse::<u16>().ok()).map(Value::from).collect())
            }
            Self::Path => (!path.is_empty()).then(|| path.into()),
        }
    }

    /// Returns `None` if `value` has the wrong type.
    fn write(self, name: &str, value: &Value, query: &mut Query, path: &mut String) -> Option<()> {
        let values: Vec<String> = match (self, value) {
            (_, Value::Null) => Vec::new(),
            (Self::Flag, Value::Bool(flag)) => vec![flag.to_string()],
            (Self::Text | Self::Path, Value::String(text)) => vec![text.clone()],
            (Self::Texts, Value::Array(items)) => {
                items.iter().map(|item| item.as_str().map(str::to_owned)).collect::<Option<_>>()?
            }
            (Self::Ports, Value::Array(items)) => {
                items.iter().map(|item| item.as_u64().map(|port| port.to_string())).collect::<Option<_>>()?
            }
            _ => return None,
        };
        match self {
            Self::Path => *path = values.concat(),
            _ => query.set(name, values),
        }
        Some(())
    }
}
