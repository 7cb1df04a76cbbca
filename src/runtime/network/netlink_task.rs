//! The tasks that drive netlink sockets. If one panics, every later request on its socket fails,
//! so the panic is reported to the node's supervisor.

use std::future::Future;
use std::sync::LazyLock;

use shoal_world::task::{catch_panic, spawn_bounded};
use tokio::sync::watch;

/// The message of the last panic. Sockets are opened on several runtimes of one process.
static FAILURE: LazyLock<watch::Sender<Option<String>>> = LazyLock::new(watch::Sender::default);

/// Drives `connection`, which completes when its last handle is dropped.
pub(super) fn drive(connection: impl Future<Output = ()> + Send + 'static) {
    spawn_bounded(async move {
        if let Err(message) = catch_panic(connection).await {
            FAILURE.send_replace(Some(message));
        }
    });
}

/// Waits until the task of a netlink socket has panicked, and returns the message.
pub async fn failure() -> String {
    let mut failure = FAILURE.subscribe();
    let message = failure.wait_for(Option::is_some).await.map(|message| message.clone());
    message.ok().flatten().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[tokio::test]
    async fn panic_of_a_connection_is_reported() {
        super::drive(async { panic!("planted") });
        assert_eq!(super::failure().await, "panicked: planted");
    }
}
