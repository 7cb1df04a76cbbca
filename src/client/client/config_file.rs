//! Reads a kubeconfig in any encoding that [`shoal_model::text`] supports.

use std::path::{Path, PathBuf};

use kube::config::Kubeconfig;

use super::warnings;
use crate::arguments::ClientFlags;
use crate::failure::Failure;

/// Reads the kubeconfig at `path` and selects the context of `--context`. Also returns the file to name in errors.
///
/// Unless a flag names the file, the other files in `$KUBECONFIG` are merged as kubectl does. Without that variable, a
/// context that the local node's kubeconfig lacks is looked up in `~/.kube/config`.
pub fn load(flags: &ClientFlags, mut path: PathBuf) -> Result<(Kubeconfig, PathBuf), Failure> {
    let read_named =
        |path: &Path| read(path).map_err(|failure| failure.context(&format!("cannot use {}", path.display())));
    let mut config = read_named(&path)?;
    let is_implicit = flags.kubeconfig.is_none() && flags.data.is_none();
    let list = std::env::var_os("KUBECONFIG").filter(|list| is_implicit && !list.is_empty());
    for other in list.iter().flat_map(std::env::split_paths).filter(|other| *other != path && other.exists()) {
        match read_named(&other).and_then(|next| Ok(config.clone().merge(next)?)) {
            Ok(merged) => config = merged,
            Err(failure) => warnings::print(failure.message()),
        }
    }
    let Some(context) = &flags.context else { return Ok((config, path)) };
    let home = crate::system::home_kubeconfig();
    let needs_home = is_implicit && list.is_none() && !config.contexts.iter().any(|named| named.name == *context);
    if let Some(home) = home.filter(|home| needs_home && home.exists()) {
        config = read_named(&home)?;
        path = home;
    }
    select_context(&mut config, context)
        .map_err(|failure| failure.context(&format!("cannot use {}", path.display())))?;
    Ok((config, path))
}

fn select_context(config: &mut Kubeconfig, context: &str) -> Result<(), Failure> {
    let names: Vec<_> = config.contexts.iter().map(|named| named.name.as_str()).collect();
    if !names.contains(&context) {
        let available = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        return Err(Failure::new(format!("context {context:?} does not exist (available: {available})")));
    }
    config.current_context = Some(context.to_owned());
    Ok(())
}

/// Parses a kubeconfig, and merges its documents.
pub(super) fn parse(text: &str) -> Result<Kubeconfig, Failure> {
    let documents = shoal_document::config::read_all(text).map_err(Failure::new)?;
    Ok(documents.into_iter().map(|document| document.value).try_fold(Kubeconfig::default(), Kubeconfig::merge)?)
}

/// Reads a kubeconfig. Relative paths in it are relative to its directory.
pub(super) fn read(path: &Path) -> Result<Kubeconfig, Failure> {
    let mut config = parse(&shoal_model::text::decode(&std::fs::read(path)?)?)?;
    let directory = path.parent().unwrap_or(Path::new(""));
    let resolve = |file: &mut String| *file = directory.join(&*file).to_string_lossy().into_owned();
    let clusters = config.clusters.iter_mut().filter_map(|named| named.cluster.as_mut());
    clusters.filter_map(|cluster| cluster.certificate_authority.as_mut()).for_each(resolve);
    for user in config.auth_infos.iter_mut().filter_map(|named| named.auth_info.as_mut()) {
        // A command without a slash is searched in PATH.
        let command = user
            .exec
            .as_mut()
            .and_then(|exec| exec.command.as_mut())
            .filter(|command| command.contains(std::path::is_separator));
        let files = [user.client_certificate.as_mut(), user.client_key.as_mut(), user.token_file.as_mut(), command];
        files.into_iter().flatten().for_each(resolve);
    }
    Ok(config)
}

#[cfg(test)]
mod tests {
    use crate::arguments::ClientFlags;

    #[test]
    fn the_context_flag_overrides_the_current_context() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        std::fs::write(&path, "current-context: a\ncontexts:\n- name: a\n- name: b\n").unwrap();
        let current = |context: Option<&str>| {
            let flags = ClientFlags {
                kubeconfig: Some(path.clone()),
                context: context.map(Into::into),
                ..ClientFlags::default()
            };
            super::load(&flags, path.clone()).map(|(config, _)| config.current_context.unwrap())
        };
        assert_eq!(current(None).unwrap(), "a");
        assert_eq!(current(Some("b")).unwrap(), "b");
        assert!(current(Some("c")).unwrap_err().message().ends_with(r#"context "c" does not exist (available: a, b)"#));
    }

    #[test]
    fn utf16_without_a_mark_is_read_and_relative_paths_are_resolved() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("config");
        let text = "users:\r\n- name: a\r\n  user: {client-key: key.pem, client-certificate: /etc/a.pem}\r\n";
        std::fs::write(&path, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();
        let user = super::read(&path).unwrap().auth_infos.remove(0).auth_info.unwrap();
        assert_eq!(user.client_key.as_deref(), directory.path().join("key.pem").to_str());
        assert_eq!(user.client_certificate.as_deref(), Some("/etc/a.pem"));
    }
}
