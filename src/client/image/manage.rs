//! Lists, removes and shares pushed images. In each command, `data` is the data directory of a local node.

use std::process::ExitCode;
use std::time::Duration;

use http::{Method, Request, header};
use serde_json::{Value, json};

use super::arguments::{ClusterSelection, ImageListFlags, ImageRemoveFlags, ShareFlags};
use super::name::{TypedName, collection_path};
use super::progress::size;
use crate::client::resources::{items, text};
use crate::client::{JSON, Session, escape, warnings};
use crate::failure::Failure;
use crate::get::table::ObjectTable;

/// A commit waits until a second node has the image.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(30);

pub async fn list(flags: &ImageListFlags, data: Option<&str>) -> Result<ExitCode, Failure> {
    let session = Session::open(&flags.cluster.with_data(data)).await?;
    let path =
        if flags.all_namespaces { "/shoal/v1/pushed-images".to_owned() } else { collection_path(&session.namespace) };
    let listed = call(&session, Method::GET, &path, None).await.map_err(|error| explain(&session, error))?;
    if flags.output.is_json() {
        std::println!("{listed:#}");
        return Ok(ExitCode::SUCCESS);
    }
    let bytes = |value: &Value, key: &str| size(value.get(key).and_then(Value::as_u64).unwrap_or_default());
    let row = |image: &Value| {
        vec![
            text(image, "/reference").split('@').next().unwrap_or_default().to_owned()
                + if text(image, "/tag").is_empty() { ":<none>" } else { "" },
            text(image, "/digest").trim_start_matches("sha256:").chars().take(12).collect(),
            bytes(image, "size"),
            text(image, "/architecture"),
            text(image, "/pushed"),
            join(image, "nodes"),
            join(image, "sharedWith"),
        ]
    };
    let rows: Vec<_> = items(&listed, "items").iter().map(row).collect();
    if rows.is_empty() {
        eprintln!("No pushed images found.");
    } else {
        let columns = ["name", "digest", "size", "architecture", "pushed", "nodes", "shared-with"];
        print!("{}", ObjectTable::plain(&columns, rows).render(false));
    }
    if !flags.all_namespaces {
        eprintln!("Namespace {} uses {} of {}.", session.namespace, bytes(&listed, "used"), bytes(&listed, "limit"));
    }
    Ok(ExitCode::SUCCESS)
}

pub async fn remove(flags: &ImageRemoveFlags, data: Option<&str>) -> Result<ExitCode, Failure> {
    let (session, image) = open(&flags.cluster, data, &flags.name).await?;
    let path =
        format!("{}?name={}&tag={}", collection_path(&image.namespace), escape(&image.name), escape(image.tag()));
    let removed = call(&session, Method::DELETE, &path, None).await.map_err(|error| explain(&session, error))?;
    items(&removed, "warnings").iter().filter_map(Value::as_str).for_each(warnings::print);
    println!("{}:{} removed", image.repository(), image.tag());
    Ok(ExitCode::SUCCESS)
}

pub async fn share(flags: &ShareFlags, data: Option<&str>) -> Result<ExitCode, Failure> {
    let (session, image) = open(&flags.cluster, data, &flags.name).await?;
    if image.tag.is_some() {
        return Err(Failure::usage(format!("sharing applies to all tags of {}; omit the tag", image.name)));
    }
    let path = collection_path(&image.namespace) + "/sharing";
    let body = json!({ "name": image.name, "namespaces": flags.with });
    call(&session, Method::PUT, &path, Some(&body)).await.map_err(|error| explain(&session, error))?;
    if flags.none {
        println!("{} is no longer shared", image.repository());
    } else {
        println!("{} is shared with {}", image.repository(), flags.with.join(", ").replace('*', "all namespaces"));
    }
    Ok(ExitCode::SUCCESS)
}

async fn open(cluster: &ClusterSelection, data: Option<&str>, name: &str) -> Result<(Session, TypedName), Failure> {
    let flags = cluster.with_data(data);
    let session = Session::open(&flags).await?;
    let image = TypedName::parse(name, flags.namespace.as_deref(), &session.namespace)?;
    Ok((session, image))
}

/// Unlike the methods of `Session`, this keeps the status code of a failure.
pub(super) async fn call(
    session: &Session,
    method: Method,
    path: &str,
    body: Option<&Value>,
) -> Result<Value, kube::Error> {
    let body = body.map_or_else(Default::default, Value::to_string).into_bytes();
    let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, JSON).body(body);
    let response = session.client.request(request.map_err(kube::Error::HttpError)?);
    tokio::time::timeout(REQUEST_TIMEOUT, response).await.map_err(|elapsed| kube::Error::Service(elapsed.into()))?
}

pub(super) fn explain(session: &Session, error: kube::Error) -> Failure {
    let kube::Error::Api(status) = error else { return session.explain(error) };
    if is_unknown_route(&status.message) {
        return Failure::new(format!("the API at {} does not store pushed images; upgrade the cluster", session.url()));
    }
    Failure::new(status.message)
}

/// Whether the node has a release from before pushed images.
pub async fn lacks_pushed_images(session: &Session) -> bool {
    let listed = session.get(&collection_path(&session.namespace), JSON).await;
    listed.is_err_and(|failure| is_unknown_route(failure.message()))
}

/// A server without these routes authorizes them as plain paths.
fn is_unknown_route(message: &str) -> bool {
    ["could not find the requested resource", " path \"/shoal/v1/namespaces/"].iter().any(|text| message.contains(text))
}

pub(super) fn join(value: &Value, key: &str) -> String {
    let names: Vec<_> = items(value, key).iter().filter_map(Value::as_str).collect();
    if names.is_empty() { "<none>".to_owned() } else { names.join(",") }
}
