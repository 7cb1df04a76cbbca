//! Requests to the source's API, each with a timeout and a limited number of retries.

use std::time::Duration;

use http::Method;
use serde_json::Value;

use crate::client::{self, JSON, Session, escape};
use crate::failure::Failure;
use shoal_import::objects::object_key;
use shoal_kube::json::{self, text};
use shoal_model::{ObjectKey, json_text};

/// Maximum number of requests in flight.
pub const CONCURRENCY: usize = 16;
/// Requests only the metadata of the listed objects.
pub const METADATA: &str = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(35);
const RETRY_DELAYS_MS: [u64; 3] = [100, 400, 1000];
const PAGE_SIZE: usize = 500;
const MAX_PAGES: usize = 4000;
const MAX_DEPTH: usize = 127;
/// A page of CustomResourceDefinitions can have millions of values.
const MAX_PAGE_VALUES: usize = 50_000_000;

/// A failed request to the source.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct SourceError {
    /// The HTTP status, or `None` if there was no usable response.
    pub code: Option<u16>,
    pub message: String,
}

impl SourceError {
    pub fn new(message: impl Into<String>) -> Self {
        Self { code: None, message: message.into() }
    }
}

/// A resource of the source in one version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceResource {
    /// `PLURAL` or `PLURAL.GROUP`.
    pub name: String,
    pub api_version: String,
    pub is_namespaced: bool,
}

impl SourceResource {
    pub fn new(name: &str, api_version: &str, is_namespaced: bool) -> Self {
        Self { name: name.to_owned(), api_version: api_version.to_owned(), is_namespaced }
    }

    /// Lists one namespace, or all if `namespace` is empty. Each object gets `apiVersion` and `kind`.
    pub async fn list(
        &self,
        session: &Session,
        namespace: &str,
        accept: &str,
    ) -> Result<Vec<(ObjectKey, Value)>, SourceError> {
        let first = format!("{}?limit={PAGE_SIZE}", collection_path(&self.api_version, &self.name, namespace));
        let mut path = first.clone();
        let mut objects = Vec::new();
        for _ in 0..MAX_PAGES {
            let mut page = send(session, Method::GET, &path, accept, None).await?;
            let items = match page.get_mut("items").map(Value::take) {
                Some(Value::Array(items)) => items,
                Some(Value::Null) => Vec::new(),
                _ => return Err(SourceError::new("the source's response is not a list")),
            };
            for mut object in items {
                // Kubernetes omits both fields in the items of a built-in resource.
                if object.get("kind").is_none() {
                    json::set(&mut object, "kind", text(&page, "/kind").trim_end_matches("List"));
                    json::set(&mut object, "apiVersion", self.api_version.as_str());
                }
                let key = object_key(&self.name, text(&object, "/metadata/namespace"), text(&object, "/metadata/name"));
                objects.push((key, object));
            }
            match text(&page, "/metadata/continue") {
                "" => return Ok(objects),
                token => path = format!("{first}&continue={}", escape(token)),
            }
        }
        Err(SourceError::new(format!("the list has more than {MAX_PAGES} pages")))
    }

    /// Lists all namespaces, or only `fallback` if that is forbidden. Also returns whether the list is complete.
    pub async fn list_permitted(
        &self,
        session: &Session,
        fallback: Option<&str>,
        accept: &str,
    ) -> Result<(Vec<(ObjectKey, Value)>, bool), SourceError> {
        match (self.list(session, "", accept).await, fallback) {
            (Err(error), Some(namespace)) if error.code == Some(403) && self.is_namespaced => {
                Ok((self.list(session, namespace, accept).await?, false))
            }
            (result, _) => Ok((result?, true)),
        }
    }
}

pub async fn get(session: &Session, path: &str) -> Result<Value, SourceError> {
    send(session, Method::GET, path, JSON, None).await
}

/// Sends a request that is safe to repeat. `body` has the content type first.
pub async fn send(
    session: &Session,
    method: Method,
    path: &str,
    accept: &str,
    body: Option<(&str, &Value)>,
) -> Result<Value, SourceError> {
    let unreachable = |cause: &str| SourceError::new(format!("cannot reach the source at {}: {cause}", session.url()));
    let mut delays = RETRY_DELAYS_MS.into_iter();
    loop {
        let request = client::request(method.clone(), path, accept, body)
            .map_err(|failure| SourceError::new(failure.message()))?;
        let error = match tokio::time::timeout(REQUEST_TIMEOUT, Box::pin(session.client.request_text(request))).await {
            Ok(Ok(response)) => return decode(response.as_bytes()),
            Ok(Err(kube::Error::Api(status))) => SourceError { code: Some(status.code), message: status.message },
            Ok(Err(error)) => unreachable(Failure::from(error).message()),
            Err(_) => return Err(unreachable(&format!("no response within {} s", REQUEST_TIMEOUT.as_secs()))),
        };
        match delays.next() {
            Some(delay) if matches!(error.code, None | Some(429 | 500..)) => {
                tokio::time::sleep(Duration::from_millis(delay)).await;
            }
            _ => return Err(error),
        }
    }
}

fn decode(response: &[u8]) -> Result<Value, SourceError> {
    if let Some(value) = json::read(response, MAX_DEPTH) {
        return Ok(value);
    }
    json_text::read_with_limit(response, MAX_PAGE_VALUES)
        .map_err(|error| SourceError::new(format!("failed to decode the source's response: {error}")))
}

pub fn object_path(key: &ObjectKey, object: &Value) -> String {
    format!("{}/{}", collection_path(text(object, "/apiVersion"), &key.resource, &key.namespace), escape(&key.name))
}

pub fn version_path(api_version: &str) -> String {
    format!("/{}/{api_version}", if api_version.contains('/') { "apis" } else { "api" })
}

fn collection_path(api_version: &str, resource: &str, namespace: &str) -> String {
    let plural = resource.split_once('.').map_or(resource, |(plural, _)| plural);
    let scope = if namespace.is_empty() { String::new() } else { format!("/namespaces/{}", escape(namespace)) };
    format!("{}{scope}/{plural}", version_path(api_version))
}
