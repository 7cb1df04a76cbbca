//! The API client of `shoal-client`, extended by what needs the node's crates.

pub mod new_kubeconfig;
pub mod snapshot;

use super::arguments::ClientFlags;
use super::failure::Failure;
use super::{control, started};
use shoal_actors::node::member_check::out::OutRecord;
use shoal_actors::settings::NodeSettings;
pub use shoal_client::client::*;

/// This machine's node, for a command that it can answer by itself: where the flags name neither a kubeconfig nor a
/// server, and name its directory or it answers this user.
///
/// # Errors
/// Where its settings cannot be read.
pub fn own_node(flags: &ClientFlags) -> Result<Option<NodeSettings>, Failure> {
    if flags.kubeconfig.is_some() || flags.context.is_some() || flags.server.is_some() {
        return Ok(None);
    }
    let data = flags.data.as_deref().map(|data| data.display().to_string());
    let settings = started::settings(None, data.as_deref())?;
    let answers = || std::os::unix::net::UnixStream::connect(control::path(&settings.run)).is_ok();
    Ok((data.is_some() || answers() || OutRecord::load(&settings.data).is_some()).then_some(settings))
}

/// The same, for a command that the API can answer as well: who has a kubeconfig in the environment means the cluster.
///
/// # Errors
/// As [`own_node`].
pub fn own_node_first(flags: &ClientFlags) -> Result<Option<NodeSettings>, Failure> {
    let told = std::env::var_os("KUBECONFIG").is_some_and(|path| !path.is_empty());
    if told && flags.data.is_none() { Ok(None) } else { own_node(flags) }
}
