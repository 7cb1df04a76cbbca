//! The agent with a pod network that hangs, as it does while a CNI plugin hangs.

use async_trait::async_trait;
use tokio::net::TcpStream;

use super::*;
use shoal_runtime::network::PodAttachment;
use shoal_runtime::{Error, PodAddresses, PodNetwork};

/// Never finishes detaching the pod `a`.
struct HangingDetach(Arc<dyn PodNetwork>);

#[async_trait]
impl PodNetwork for HangingDetach {
    async fn attach(&self, pod: &PodAttachment) -> Result<PodAddresses, Error> {
        self.0.attach(pod).await
    }

    async fn detach(&self, pod_uid: &str) -> Result<(), Error> {
        if pod_uid == "uid-a" {
            std::future::pending::<()>().await;
        }
        self.0.detach(pod_uid).await
    }

    async fn attached(&self) -> Result<Vec<String>, Error> {
        self.0.attached().await
    }

    async fn connect(&self, pod_uid: &str, port: u16) -> Result<TcpStream, Error> {
        self.0.connect(pod_uid, port).await
    }
}

#[tokio::test(start_paused = true)]
async fn cni_del_that_hangs_delays_no_other_orphan() {
    let mut bench = Bench::start().await;
    for name in ["a", "b"] {
        bench.api.put(key(name), pod(name, json!({}), json!({})));
    }
    bench.pass(1).await;
    assert_eq!(bench.running(), 2);
    bench.halt().await;
    for name in ["a", "b"] {
        bench.api.forget(&key(name));
    }
    bench.parts.network = Arc::new(HangingDetach(Arc::clone(&bench.parts.network)));
    bench.boot().await;
    bench.pass(60).await;
    assert_eq!(bench.running(), 0);
    assert_eq!(bench.parts.network.attached().await.unwrap(), ["uid-a"]);
}
