//! Network policies in the real kernel. Needs root.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use shoal::plan::net::policies::{Isolation, PolicyTable};
use shoal::runtime::network::policies::{KernelPolicies, PolicyRules};

use super::{Fixture, PATIENCE, at, inside, netns};

#[test]
fn a_connection_that_is_no_longer_allowed_carries_nothing_until_it_is_again() {
    let fixture = Fixture::new("p1", 61);
    let network = fixture.start();
    let [client, server] = ["client", "server"].map(|uid| fixture.attach(&network, uid, &[]));
    let (ready, wait) = std::sync::mpsc::channel();
    inside(&netns(&server), move || {
        let listener = TcpListener::bind(("0.0.0.0", 80)).unwrap();
        ready.send(()).unwrap();
        let mut stream = listener.accept().unwrap().0;
        let mut buffer = [0; 8];
        while let Ok(length @ 1..) = stream.read(&mut buffer) {
            stream.write_all(&buffer[..length]).unwrap();
        }
    });
    wait.recv().unwrap();
    let target: SocketAddr = at(server.ips[0], 80);
    let mut stream =
        inside(&netns(&client), move || TcpStream::connect_timeout(&target, PATIENCE)).join().unwrap().unwrap();
    let mut answers = |within: Duration| {
        stream.set_read_timeout(Some(within)).unwrap();
        stream.write_all(b"x").unwrap();
        stream.read(&mut [0; 8]).is_ok()
    };
    let rules = KernelPolicies::new(&fixture.options, None);
    let obey = |table: &PolicyTable| fixture.runtime.block_on(rules.set(table)).unwrap();
    obey(&PolicyTable::default());
    assert!(answers(PATIENCE));
    let closed = Isolation { ingress: Some(BTreeSet::new()), ..Isolation::default() };
    obey(&PolicyTable { pods: BTreeMap::from([(server.ips[0], closed)]), ..PolicyTable::default() });
    assert!(!answers(Duration::from_secs(1)));
    obey(&PolicyTable::default());
    assert!(answers(PATIENCE));
}
