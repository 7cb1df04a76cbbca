//! Connections to what runs: ports, the first process of a container, and SPDY in place of WebSocket.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, ChildStdout, Command, Stdio};

use super::super::node::{Node, run};
use super::streams::piped;
use super::{becomes, container, node_on, pod, ready, shell, until};
use crate::runtime_contract::daemon::Containerd;

/// Variables that make kubectl use SPDY.
const PORTS_BY_SPDY: (&str, &str) = ("KUBECTL_PORT_FORWARD_WEBSOCKETS", "false");
const COMMANDS_BY_SPDY: (&str, &str) = ("KUBECTL_REMOTE_COMMAND_WEBSOCKETS", "false");

/// A `kubectl port-forward`, the port that it listens on, and what it says: it ends when nobody would hear it.
struct Forward {
    kubectl: Child,
    port: u16,
    _said: BufReader<ChildStdout>,
}

impl Forward {
    fn start(node: &Node, setting: (&str, &str), port: u16) -> Self {
        let mut command = node.command("kubectl", &["port-forward", "pod/server", &format!(":{port}")]);
        let mut child = command.env(setting.0, setting.1).stdout(Stdio::piped()).spawn().expect("kubectl");
        let mut line = String::new();
        let mut said = BufReader::new(child.stdout.take().expect("a pipe"));
        said.read_line(&mut line).expect("a line");
        let found = line.strip_prefix("Forwarding from 127.0.0.1:").and_then(|rest| rest.split(' ').next());
        let found = found.and_then(|port| port.parse().ok()).unwrap_or_else(|| panic!("kubectl says {line:?}"));
        Self { kubectl: child, port: found, _said: said }
    }

    fn ask(&self) -> String {
        let mut stream = TcpStream::connect(("127.0.0.1", self.port)).expect("kubectl listens");
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").expect("it is taken");
        let mut answer = String::new();
        let _ = stream.read_to_string(&mut answer);
        answer
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        let _ = self.kubectl.kill();
        let _ = self.kubectl.wait();
    }
}

#[test]
fn ports_of_a_pod_are_forwarded_over_websocket_and_spdy() {
    let node = Node::start("embedded");
    // kubectl exits if the pod refuses a connection, so the server must listen first.
    let web = "args: [http-echo, --port, \"8080\", --text, forwarded], \
               readinessProbe: {tcpSocket: {port: 8080}, periodSeconds: 1}";
    node.apply(&pod("server", "", &[container("web", web)]));
    ready(&node, "server");
    for setting in [("KUBECTL_PORT_FORWARD_WEBSOCKETS", "true"), PORTS_BY_SPDY] {
        let forward = Forward::start(&node, setting, 8080);
        until("the pod's answer", &true, || forward.ask().contains("forwarded"));
        let answers: Vec<_> = std::thread::scope(|scope| {
            let all: Vec<_> = (0..8).map(|_| scope.spawn(|| forward.ask())).collect();
            all.into_iter().map(|one| one.join().expect("an answer")).collect()
        });
        assert!(answers.iter().all(|answer| answer.contains("forwarded")), "{setting:?}: {answers:?}");
        assert_eq!(Forward::start(&node, setting, 9).ask(), "", "nobody listens there");
    }
}

#[test]
fn requests_are_passed_on_to_pods_and_to_what_is_behind_services() {
    let node = Node::start("embedded");
    node.apply(&pod("server", "", &[container("web", "args: [http-echo, --port, \"8080\", --text, \"passed on\"]")]));
    ready(&node, "server");
    node.kubectl(&["expose", "pod", "server", "--name=door", "--port=80", "--target-port=8080"]);
    let core = "/api/v1/namespaces/default";
    for path in [
        "pods/server:8080/proxy/",
        "pods/http:server:8080/proxy/a?b=c",
        "services/door:80/proxy/",
        "services/door/proxy/",
    ] {
        node.eventually(&["get", "--raw", &format!("{core}/{path}")], |answer| answer.contains("passed on"));
    }
    let path = format!("{core}/services/door/proxy/");
    for verb in [&["create", "-f", "/dev/null"][..], &["replace", "-f", "/dev/null"], &["delete"]] {
        assert!(node.kubectl(&[verb, &["--raw", &path]].concat()).contains("passed on"), "{verb:?}");
    }
    let refused =
        node.try_kubectl(&["get", "--raw", &format!("{core}/pods/server:9/proxy/")]).expect_err("nobody listens");
    assert!(refused.contains("error trying to reach service"), "{refused}");
}

#[test]
fn clients_attach_to_a_first_process_and_older_ones_speak_spdy() {
    let node = Node::start("embedded");
    let once = "stdin: true, stdinOnce: true, command: [cat]";
    node.apply(&pod("once", "  restartPolicy: Never\n", &[container("main", once)]));
    node.apply(&pod("box", "", &[container("main", "args: [sleep]")]));
    let script = "stdin: true, tty: true, command: [sh, -c, \"while read line; do echo heard $line; done\"]";
    node.apply(&pod("terminal", "", &[container("main", script)]));
    ["once", "box", "terminal"].iter().for_each(|name| ready(&node, name));

    // The end of its input detaches a client, and leaves the container's open.
    for word in ["one", "two"] {
        let heard = format!("until kubectl logs terminal | grep -q 'heard {word}'; do sleep 0.1; done");
        let typed = format!("(echo {word}; {heard}) | kubectl attach -i terminal");
        let said = run(&mut node.command("timeout", &["90", "sh", "-c", &typed]));
        assert!(said.contains(&format!("heard {word}")), "{said}");
    }

    let much: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
    let back = piped(&node, &["attach", "-i", "once"], &much, &[]);
    assert!(back == much, "{} bytes of {} came back", back.len(), much.len());
    node.eventually(&["get", "pod", "once", "-o=jsonpath={.status.phase}"], |phase| phase == "Succeeded");

    assert!(
        piped(&node, &["exec", "-i", "box", "--", "cat"], &much, &[COMMANDS_BY_SPDY]) == much,
        "every byte by SPDY"
    );
    let script = "echo out; echo err >&2; exit 7";
    let mut command = node.command("kubectl", &["exec", "box", "--", "sh", "-c", script]);
    let output = command.env(COMMANDS_BY_SPDY.0, COMMANDS_BY_SPDY.1).output().expect("kubectl");
    assert_eq!((output.status.code(), output.stdout.as_slice()), (Some(7), &b"out\n"[..]), "{output:?}");
    assert!(output.stderr.starts_with(b"err\n"), "{output:?}");
}

#[test]
fn clients_attach_to_a_first_process_of_containerd_also_after_a_restart() {
    let daemon = Containerd::start();
    let mut node = node_on(Some(&daemon));
    node.apply(&pod("once", "  restartPolicy: Never\n", &[shell("cat", "stdin: true, stdinOnce: true")]));
    let answers = "while read line; do echo heard $line; done";
    node.apply(&pod("open", "", &[shell(answers, "stdin: true")]));
    node.apply(&pod("terminal", "", &[shell(answers, "stdin: true, tty: true")]));
    node.apply(&pod("ticks", "", &[shell("while sleep 0.1; do echo tick; done", "")]));
    ["once", "open", "terminal", "ticks"].iter().for_each(|name| ready(&node, name));
    node.kill_node_process();
    node.launch();

    for (name, typed, answer) in
        [("open", "a", "heard a"), ("open", "b", "heard b"), ("terminal", "c", "heard c"), ("ticks", "", "tick")]
    {
        let mut command = node.command("timeout", &["90", "kubectl", "attach", "-i", name]);
        let mut client = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("kubectl");
        writeln!(client.stdin.as_ref().expect("a pipe"), "{typed}").expect("it is taken");
        let mut lines = BufReader::new(client.stdout.take().expect("a pipe")).lines().map_while(Result::ok);
        assert!(lines.any(|line| line.contains(answer)), "{name} never said {answer}");
        run(Command::new("kill").arg(client.id().to_string()));
        client.wait().expect("kubectl ends");
    }
    assert_eq!(node.kubectl(&["logs", "open"]), "heard a\nheard b\n");
    let much: Vec<u8> = (0..300_000_u32).flat_map(u32::to_le_bytes).collect();
    let back = piped(&node, &["attach", "-i", "once"], &much, &[]);
    assert!(back == much, "{} bytes of {} came back", back.len(), much.len());
    becomes(&node, "once", ".status.phase", "Succeeded");
}
