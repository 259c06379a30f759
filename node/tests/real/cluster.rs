//! The test harness: a cluster of `kv-node` processes on its own loopback network, 127.x.y.0/24.
//!
//! Before any node starts, the harness binds the addresses to check that they are free. It never
//! sleeps for a fixed time to wait for a change. Instead it polls until the expected state appears
//! or a generous timeout expires.

use std::fmt::Write as _;
use std::io::{BufRead as _, BufReader, Read as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use meridian_proto::admin::v1::admin_client::AdminClient;
use meridian_proto::kv::v1 as kv;
use meridian_proto::kv::v1::kv_client::KvClient;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tonic::transport::Channel;

/// Maximum time that a test waits for any one step. It is generous because CI machines are slow.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(1);

/// One node of a test cluster, with its process if it is running.
pub(crate) struct Node {
    pub(crate) name: String,
    pub(crate) ip: String,
    pub(crate) data: PathBuf,
    child: Option<Child>,
    ready: Option<Receiver<String>>,
    log: Option<Receiver<String>>,
}

impl Node {
    fn new(dir: &Path, id: usize, ip: String) -> Self {
        let name = format!("n{id}");
        Self {
            data: dir.join(&name),
            name,
            ip,
            child: None,
            ready: None,
            log: None,
        }
    }
}

/// A test cluster. Dropping it kills all of its processes.
pub(crate) struct Cluster {
    pub(crate) dir: TempDir,
    pub(crate) nodes: Vec<Node>,
    pub(crate) flags: Vec<&'static str>,
}

impl Cluster {
    /// Writes the configuration files of a cluster without starting any node. `zones` gives the
    /// number of nodes in the zones `a`, `b` and so on.
    pub(crate) fn prepare(zones: &[usize], flags: &[&'static str]) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let count: usize = zones.iter().sum();
        let net = find_free_network(count + 1);
        let mut file = String::from("cluster = \"test\"\n");
        let mut nodes = Vec::new();
        for (zone, count) in ('a'..).zip(zones) {
            writeln!(file, "[[zone]]\nname = \"{zone}\"").unwrap();
            for _ in 0..*count {
                let id = nodes.len() + 1;
                let ip = format!("{net}.{id}");
                writeln!(file,
                    "[[node]]\nname = \"n{id}\"\nid = {id}\nzone = \"{zone}\"\naddr = \"{ip}:7400\"\n\
                     peer_addr = \"{ip}:7401\"\nmetrics_addr = \"{ip}:7402\""
).unwrap();
                nodes.push(Node::new(dir.path(), id, ip));
            }
        }
        std::fs::write(dir.path().join("cluster.toml"), file).unwrap();
        std::fs::write(dir.path().join("node.toml"), NODE_CONFIG).unwrap();
        Self {
            dir,
            nodes,
            flags: flags.to_vec(),
        }
    }

    /// Writes the configuration files of a cluster, starts all nodes and waits until they are
    /// ready.
    pub(crate) fn start(zones: &[usize], flags: &[&'static str]) -> Self {
        Self::prepare(zones, flags).start_all()
    }

    /// Starts a cluster with `config` appended to the configuration of every node, and waits until
    /// it is ready.
    pub(crate) fn with_config(zones: &[usize], config: &str) -> Self {
        let cluster = Self::prepare(zones, &[]);
        let path = cluster.dir.path().join("node.toml");
        std::fs::write(path, format!("{NODE_CONFIG}{config}")).unwrap();
        cluster.start_all()
    }

    /// Allocates a name and an address for a node that is not among the initial members in
    /// `cluster.toml`, and returns its index. Does not start the node.
    pub(crate) fn reserve_node(&mut self) -> usize {
        let id = self.nodes.len() + 1;
        let (net, _) = self.nodes[0].ip.rsplit_once('.').unwrap();
        let node = Node::new(self.dir.path(), id, format!("{net}.{id}"));
        self.nodes.push(node);
        id - 1
    }

    /// Sets the TLS mode of the nodes that start after this call.
    pub(crate) fn set_tls(&self, tls: &str) {
        self.set_config(&format!("tls = \"{tls}\""));
    }

    /// Sets the configuration of the nodes that start after this call to `line` plus the defaults.
    pub(crate) fn set_config(&self, line: &str) {
        let path = self.dir.path().join("node.toml");
        std::fs::write(path, format!("{line}\n{NODE_CONFIG}")).unwrap();
    }

    pub(crate) fn start_all(mut self) -> Self {
        for index in 0..self.nodes.len() {
            self.spawn(index);
        }
        for index in 0..self.nodes.len() {
            self.wait_ready(index);
        }
        self
    }

    /// Returns the command that runs node `index` as one of the initial members in `cluster.toml`.
    pub(crate) fn command(&self, index: usize) -> Command {
        let mut command = self.base_command(index);
        command
            .arg("--cluster")
            .arg(self.dir.path().join("cluster.toml"));
        command
    }

    /// Returns the command that runs node `index` without `cluster.toml`, the file that lists the
    /// initial members.
    pub(crate) fn base_command(&self, index: usize) -> Command {
        let node = &self.nodes[index];
        let mut command = Command::new(env!("CARGO_BIN_EXE_kv-node"));
        command
            .arg("--config")
            .arg(self.dir.path().join("node.toml"))
            .args(["--node", &node.name, "--core-threads", "2"])
            .args(["--redis-addr", &format!("{}:7403", node.ip)])
            .arg("--data")
            .arg(&node.data)
            .args(&self.flags)
            .env_remove("RUST_LOG")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    pub(crate) fn spawn(&mut self, index: usize) {
        self.spawn_with(index, self.command(index));
    }

    /// Starts node `index` with a custom command.
    pub(crate) fn spawn_with(&mut self, index: usize, mut command: Command) {
        let mut child = command.spawn().unwrap();
        let node = &mut self.nodes[index];
        node.ready = Some(forward_lines(child.stdout.take().unwrap()));
        node.log = Some(forward_lines(child.stderr.take().unwrap()));
        node.child = Some(child);
    }

    pub(crate) fn wait_ready(&mut self, index: usize) {
        let node = &self.nodes[index];
        let line = node.ready.as_ref().unwrap().recv_timeout(TIMEOUT);
        let Ok(line) = line else {
            panic!("{} is not ready; its log:\n{}", node.name, self.log(index));
        };
        assert!(
            line.starts_with("READY zone=") && line.contains(&node.ip),
            "{line}"
        );
    }

    /// Returns the lines that the node has logged since the previous call, or an empty string if it
    /// was never started.
    pub(crate) fn log(&self, index: usize) -> String {
        let log = self.nodes[index].log.iter();
        let lines = log.flat_map(|lines| lines.try_iter());
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Like `log`, but waits for the last line of a node that has exited.
    pub(crate) fn log_until_exit(&self, index: usize) -> String {
        let lines = self.nodes[index].log.iter().flatten();
        lines.collect::<Vec<_>>().join("\n")
    }

    /// Kills the node with `SIGKILL`. This resembles a power loss, except that the page cache
    /// survives.
    pub(crate) fn kill(&mut self, index: usize) {
        let mut child = self.nodes[index].child.take().unwrap();
        child.kill().unwrap();
        child.wait().unwrap();
    }

    /// Returns the peak resident memory of the node's process, in MiB.
    pub(crate) fn peak_memory_mib(&self, index: usize) -> u64 {
        let pid = self.nodes[index].child.as_ref().unwrap().id();
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let kib: u64 = line
            .unwrap()
            .trim()
            .trim_end_matches(" kB")
            .parse()
            .unwrap();
        kib >> 10
    }

    /// Deletes the node's data directory to simulate a lost disk.
    pub(crate) fn wipe(&self, index: usize) {
        std::fs::remove_dir_all(&self.nodes[index].data).unwrap();
    }

    /// Sends `SIGTERM` to the node and waits until it exits.
    pub(crate) fn terminate(&mut self, index: usize) -> ExitStatus {
        let mut child = self.nodes[index].child.take().unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        kill_process(pid, Signal::TERM).unwrap();
        child.wait().unwrap()
    }

    pub(crate) fn url(&self, index: usize) -> String {
        format!("http://{}:7400", self.nodes[index].ip)
    }

    pub(crate) async fn kv(&self, index: usize) -> KvClient<Channel> {
        KvClient::connect(self.url(index))
            .await
            .unwrap()
            .max_decoding_message_size(16 << 20)
    }

    pub(crate) async fn admin(&self, index: usize) -> AdminClient<Channel> {
        AdminClient::connect(self.url(index)).await.unwrap()
    }

    pub(crate) async fn put(
        &self,
        index: usize,
        key: &str,
        value: &str,
    ) -> Result<kv::WriteResponse, tonic::Status> {
        let put = kv::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            ..kv::Put::default()
        };
        let request = kv::PutRequest {
            keyspace: String::new(),
            put: Some(put),
        };
        self.kv(index)
            .await
            .put(request)
            .await
            .map(tonic::Response::into_inner)
    }

    /// Reads `key` at the linearizable level and returns its values, sorted.
    pub(crate) async fn get(&self, index: usize, key: &str) -> Result<Vec<String>, tonic::Status> {
        self.get_at(index, key, kv::read_level::Kind::Linearizable)
            .await
    }

    async fn get_at(
        &self,
        index: usize,
        key: &str,
        kind: kv::read_level::Kind,
    ) -> Result<Vec<String>, tonic::Status> {
        let level = Some(kv::ReadLevel {
            kind: i32::from(kind),
            ..kv::ReadLevel::default()
        });
        let get = kv::Get {
            key: key.to_owned().into(),
            level,
            ..kv::Get::default()
        };
        let request = kv::GetRequest {
            keyspace: String::new(),
            get: Some(get),
        };
        let response = self.kv(index).await.get(request).await?.into_inner();
        let text = |sibling: &kv::Sibling| String::from_utf8(sibling.value.to_vec()).unwrap();
        let mut values: Vec<String> = response.siblings.iter().map(text).collect();
        values.sort();
        Ok(values)
    }

    /// Polls until the node's local replica has exactly these values for `key`.
    pub(crate) async fn expect_local(&self, index: usize, key: &str, values: &[&str]) {
        let result = eventually(async || {
            match self
                .get_at(index, key, kv::read_level::Kind::Eventual)
                .await
            {
                Ok(found) if found == values => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
        result
            .await
            .unwrap_or_else(|last| panic!("{key} held by n{}: {last}, not {values:?}", index + 1));
    }

    /// Polls until each of `nodes` returns exactly these values for `key`.
    pub(crate) async fn expect(&self, nodes: &[usize], key: &str, values: &[&str]) {
        for index in nodes {
            let result = eventually(async || match self.get(*index, key).await {
                Ok(found) if found == values => Ok(()),
                other => Err(format!("{other:?}")),
            });
            result
                .await
                .unwrap_or_else(|last| panic!("{key} at n{}: {last}, not {values:?}", index + 1));
        }
    }

    /// Retries a write until it is acknowledged. All attempts have the same op id, so it is applied
    /// only once.
    pub(crate) async fn put_until_acknowledged(&self, index: usize, key: &str, value: &str) {
        let op_id = kv::OpId {
            stamp_ms: self.stamp(index).await,
            id: blake3::hash(key.as_bytes()).as_bytes()[..16]
                .to_vec()
                .into(),
        };
        let put = kv::Put {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            op_id: Some(op_id),
            ..kv::Put::default()
        };
        let written = eventually(async || {
            let request = kv::PutRequest {
                keyspace: String::new(),
                put: Some(put.clone()),
            };
            self.kv(index)
                .await
                .put(request)
                .await
                .map_err(|status| status.to_string())
        });
        written
            .await
            .unwrap_or_else(|last| panic!("{key} at n{}: {last}", index + 1));
    }

    pub(crate) async fn stamp(&self, index: usize) -> u64 {
        self.kv(index)
            .await
            .hello(kv::HelloRequest {})
            .await
            .unwrap()
            .into_inner()
            .stamp_ms
    }

    /// Asserts that the unread log output of every node is free of panics.
    pub(crate) fn expect_no_panic(&self) {
        for (index, node) in self.nodes.iter().enumerate() {
            let log = self.log(index);
            assert!(!log.contains("panicked"), "{} panicked:\n{log}", node.name);
        }
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for index in (0..self.nodes.len()).filter(|_| std::thread::panicking()) {
            for line in self
                .log(index)
                .lines()
                .filter(|line| line.contains("ERROR"))
            {
                eprintln!("n{}: {line}", index + 1);
            }
        }
        for node in &mut self.nodes {
            if let Some(mut child) = node.child.take() {
                drop(child.kill());
                drop(child.wait());
            }
        }
    }
}

/// Default node configuration. The small cache and write buffer let many nodes run on one machine.
const NODE_CONFIG: &str = "[store]\nblock_cache_bytes = 8388608\nwrite_buffer_bytes = 4194304\n";

/// Retries `attempt` until it returns `Ok`. Returns the last error after `TIMEOUT`.
pub(crate) async fn eventually<T, E>(
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, E> {
    let started = Instant::now();
    loop {
        match attempt().await {
            Ok(found) => return Ok(found),
            Err(error) if started.elapsed() > TIMEOUT => return Err(error),
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

/// Runs a command until it exits, and returns its exit code and standard error.
pub(crate) fn run_to_exit(mut command: Command) -> (Option<i32>, String) {
    let mut child = command.spawn().unwrap();
    let mut stderr = String::new();
    child
        .stderr
        .take()
        .unwrap()
        .read_to_string(&mut stderr)
        .unwrap();
    (child.wait().unwrap().code(), stderr)
}

/// Forwards the lines of `pipe` to a channel from a background thread, so that the pipe never
/// fills.
fn forward_lines(pipe: impl std::io::Read + Send + 'static) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        for line in BufReader::new(pipe).lines().map_while(Result::ok) {
            if sender.send(line).is_err() {
                break;
            }
        }
    });
    receiver
}

/// Returns the first three octets of a loopback network in which every address that `nodes` nodes
/// need can be bound.
fn find_free_network(nodes: usize) -> String {
    for _ in 0..200 {
        let [x, y, ..] = getrandom::u32().unwrap().to_be_bytes();
        let net = format!("127.{}.{y}", x.max(2));
        let all = (1..=nodes)
            .flat_map(|id| [7400, 7401, 7402, 7403].map(|port| format!("{net}.{id}:{port}")));
        let bound: Result<Vec<_>, _> = all.map(TcpListener::bind).collect();
        if bound.is_ok() {
            return net;
        }
    }
    panic!("no free loopback network");
}
