//! `shoal dashboard sessions` and `shoal dashboard revoke`.

use http::Method;
use serde_json::Value;

use crate::arguments::dashboard::RevokeSessionFlags;
use crate::arguments::{ClientFlags, JsonOutputFlag};
use crate::client::resources::{items, text};
use crate::client::{self, JSON, Session, escape};
use crate::failure::Failure;
use crate::get::table::ObjectTable;

const PATH: &str = "/shoal/v1/sessions";
/// The fields of a session, which are also the columns.
const FIELDS: [&str; 5] = ["id", "user", "via", "created", "expires"];

pub(super) async fn list(flags: &ClientFlags, output: &JsonOutputFlag) -> Result<(), Failure> {
    let sessions = Session::open(flags).await?.get(PATH, JSON).await?;
    if output.is_json() {
        std::println!("{sessions:#}");
        return Ok(());
    }
    // A user name comes from the identity provider, and must not control the terminal.
    let cell = |session, field| text(session, &format!("/{field}")).replace(char::is_control, " ");
    let rows = items(&sessions, "items").iter().map(|session| FIELDS.map(|field| cell(session, field)).to_vec());
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() {
        eprintln!("no sessions");
    } else {
        print!("{}", ObjectTable::plain(&FIELDS, rows).render(false));
    }
    Ok(())
}

pub(super) async fn revoke(flags: &ClientFlags, target: &RevokeSessionFlags) -> Result<(), Failure> {
    let path = match (&target.id, &target.user) {
        (Some(id), None) => format!("{PATH}/{}", escape(id)),
        (None, Some(user)) => format!("{PATH}?user={}", escape(user)),
        _ => return Err(Failure::usage("name either a session ID or --user")),
    };
    let session = Session::open(flags).await?;
    let request = client::request(Method::DELETE, &path, JSON, None)?;
    let revoked: Value = session.client.request(request).await.map_err(|error| session.explain(error))?;
    match (&target.id, items(&revoked, "items").len()) {
        (Some(id), _) => println!("revoked session {id}"),
        (None, 1) => println!("revoked 1 session"),
        (None, count) => println!("revoked {count} sessions"),
    }
    Ok(())
}
