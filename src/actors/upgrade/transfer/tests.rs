//! Transfers between two nodes on an in-memory mesh, on virtual time.

use std::fs;
use std::net::SocketAddr;

use shoal_mesh::gossip;
use shoal_mesh::handle::MeshParts;
use shoal_mesh::member::Meta;
use shoal_mesh::memory::{MemoryNetwork, Switches};
use shoal_model::Timestamp;
use shoal_world::World;
use shoal_world::clock::VirtualClock;
use shoal_world::disk::sim::SimDisk;
use shoal_world::entropy::SeededEntropy;
use tempfile::TempDir;

use super::*;

/// Node `n1` has the binary, and `n2` fetches it.
struct Fixture {
    network: MemoryNetwork,
    switches: Arc<Switches>,
    mesh: Mesh,
    source: UpgradeDirectory,
    target: UpgradeDirectory,
    offer: OfferedBinary,
    content: Vec<u8>,
    _data: TempDir,
}

fn node(nth: u8) -> NodeId {
    NodeId(format!("n{nth}").into())
}

fn start_mesh(network: &MemoryNetwork, nth: u8) -> Mesh {
    let at = |nth: u8| SocketAddr::from(([127, 0, 0, nth], 6443));
    let (mesh, task) = Mesh::new(MeshParts {
        fabric: network.join(&node(nth), at(nth)),
        me: node(nth),
        generation: 1,
        exports: Default::default(),
        meta: Meta { addresses: vec![at(nth)], ..Meta::default() },
        peers: vec![(Some(node(1)), at(1))],
        world: World {
            clock: Arc::new(VirtualClock::starting_at(Timestamp(1_000_000))),
            entropy: Arc::new(SeededEntropy::new(u64::from(nth))),
            disk: SimDisk::new(u64::from(nth)).boot(),
            tasks: Default::default(),
        },
    });
    tokio::spawn(task.run_with(gossip::drive));
    mesh
}

impl Fixture {
    fn new() -> Self {
        let data = tempfile::tempdir().unwrap();
        let [source, target] = ["n1", "n2"].map(|name| UpgradeDirectory::new(&data.path().join(name)));
        let content: Vec<u8> = (0..3 * CHUNK_BYTES + 17).map(|index| (index % 251) as u8).collect();
        let sha256 = Checksum::from_digest(&[7; 32]);
        source.write_chunk(&sha256, 0, &content).unwrap();
        source.accept(&sha256).unwrap();
        let switches = Arc::new(Switches::default());
        switches.delay(Duration::from_millis(20));
        let network = MemoryNetwork::new(switches.clone());
        serve(&start_mesh(&network, 1), source.clone());
        let offer = OfferedBinary { sha256, size_bytes: content.len() as u64, signature: None };
        Self { mesh: start_mesh(&network, 2), network, switches, source, target, offer, content, _data: data }
    }

    async fn fetch(&self) -> io::Result<()> {
        fetch(&self.mesh, "n1", &self.offer, &self.target, &|| true).await
    }

    fn received(&self) -> Vec<u8> {
        fs::read(self.target.partial(&self.offer.sha256)).unwrap_or_default()
    }

    /// Breaks the connection after the first chunk has arrived.
    async fn interrupt(&self) {
        let deadline = Instant::now() + STALL_TIMEOUT;
        while self.received().is_empty() {
            assert!(Instant::now() < deadline, "no chunk arrived");
            sleep(Duration::from_millis(5)).await;
        }
        assert!(self.received().len() < self.content.len(), "the transfer ended before the interruption");
        self.network.sever(&node(1), &node(2));
    }
}

#[tokio::test(start_paused = true)]
async fn fetch_starts_again_after_a_lost_connection() {
    let fixture = Fixture::new();
    let (result, ()) = tokio::join!(fixture.fetch(), fixture.interrupt());
    result.unwrap();
    assert!(fixture.received() == fixture.content);
}

#[tokio::test(start_paused = true)]
async fn fetch_outlasts_a_short_network_cut() {
    let fixture = Fixture::new();
    let cut = async {
        fixture.interrupt().await;
        fixture.switches.cut(&node(1), &node(2));
        sleep(Duration::from_secs(12)).await;
        fixture.switches.heal();
    };
    let (result, ()) = tokio::join!(fixture.fetch(), cut);
    result.unwrap();
    assert!(fixture.received() == fixture.content);
}

#[tokio::test(start_paused = true)]
async fn fetch_fails_if_the_source_stays_unreachable() {
    let fixture = Fixture::new();
    fixture.switches.cut(&node(1), &node(2));
    let started = Instant::now();
    assert_eq!(fixture.fetch().await.unwrap_err().to_string(), "node n1 is unreachable");
    let elapsed = started.elapsed();
    assert!((Duration::from_secs(23)..Duration::from_mins(4)).contains(&elapsed), "{elapsed:?}");
}

#[tokio::test(start_paused = true)]
async fn fetch_does_not_retry_if_the_binary_is_no_longer_wanted() {
    let fixture = Fixture::new();
    let fetching = fetch(&fixture.mesh, "n1", &fixture.offer, &fixture.target, &|| false);
    let (result, ()) = tokio::join!(fetching, fixture.interrupt());
    result.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn fetch_does_not_retry_a_refusal() {
    let fixture = Fixture::new();
    fs::remove_file(fixture.source.binary(&fixture.offer.sha256)).unwrap();
    let started = Instant::now();
    let error = fixture.fetch().await.unwrap_err().to_string();
    assert!(error.ends_with("run the command again to upload it"), "{error}");
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}

#[tokio::test(start_paused = true)]
async fn fetch_does_not_retry_if_it_cannot_store_the_binary() {
    let fixture = Fixture::new();
    fs::create_dir_all(fixture.target.partial(&fixture.offer.sha256)).unwrap();
    let started = Instant::now();
    assert_eq!(fixture.fetch().await.unwrap_err().kind(), io::ErrorKind::IsADirectory);
    assert!(started.elapsed() < Duration::from_secs(5), "{:?}", started.elapsed());
}
