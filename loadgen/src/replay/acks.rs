//! List of acknowledged mutations, for tests that kill servers.
//!
//! The file has JSON lines. The first line is a header:
//! `{"loadgen_acks":1,"trace":…,"seed":…,"clients":…,"phases":[…]}`. Then each mutation has a line, which is written
//! after its success has arrived: `{"client":3,"line":812,"op":"unlink","path":"a/b"}`. `new` is a second path, and
//! `bytes` a size or length. `op` is `root` for the client's own directory, and `mismatch` for a wrong result.
//!
//! A client runs one operation after the other, in the order of the trace. So all mutations up to a client's last line
//! have happened. The next one may have happened, and no later one. File contents depend on seed and trace.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::Path;

use anyhow::Context as _;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::Options;
use crate::trace::{Call, Operation, PhaseName, Trace};

const VERSION: u32 = 1;

/// First line of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Header {
    /// Version of this format.
    pub loadgen_acks: u32,
    /// Argument of `--trace`.
    pub trace: String,
    /// Seed of the file contents.
    pub seed: u64,
    /// Number of clients.
    pub clients: usize,
    /// Replayed phases, in order.
    pub phases: Vec<PhaseName>,
}

/// Line for one event.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ack {
    /// Number of the client.
    pub client: usize,
    /// Line of the trace.
    pub line: u32,
    /// Name of the operation.
    pub op: String,
    /// Path of the operation, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// The second path, or the target of a symlink.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub new: Option<String>,
    /// Handle of the operation, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handle: Option<u32>,
    /// Number of written bytes, or the new size.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

/// File that is being written. Each line goes to the system at once, so that it survives the end of this process.
pub struct AckLog(Mutex<File>);

impl AckLog {
    /// Creates the file, and writes the header.
    pub fn create(path: &Path, options: &Options) -> anyhow::Result<Self> {
        let file = File::create(path).with_context(|| format!("cannot write {}", path.display()))?;
        let log = Self(Mutex::new(file));
        log.put(&Header {
            loadgen_acks: VERSION,
            trace: options.trace_name.clone(),
            seed: options.seed,
            clients: options.clients,
            phases: options.phases.clone(),
        })?;
        Ok(log)
    }

    fn put(&self, line: &impl Serialize) -> anyhow::Result<()> {
        let mut text = serde_json::to_vec(line)?;
        text.push(b'\n');
        let mut file = self.0.lock();
        Ok(file.write_all(&text)?)
    }

    fn event(&self, client: usize, line: u32, op: &str) -> anyhow::Result<()> {
        self.put(&Ack { client, line, op: op.to_owned(), path: None, new: None, handle: None, bytes: None })
    }

    /// Records that the client's directory exists.
    pub fn root(&self, client: usize) -> anyhow::Result<()> {
        self.event(client, 0, "root")
    }

    /// Records a wrong result. From then on the expected state of the client's tree is unknown.
    pub fn mismatch(&self, client: usize, line: u32) -> anyhow::Result<()> {
        self.event(client, line, "mismatch")
    }

    /// Records an acknowledged mutation.
    pub fn acknowledged(&self, client: usize, trace: &Trace, operation: &Operation) -> anyhow::Result<()> {
        let path = |id| Some(trace.path(id).to_owned());
        let (new, bytes) = match operation.call {
            Call::Rename { new, .. } | Call::Link { new, .. } => (path(new), None),
            Call::Symlink { target, .. } => (path(target), None),
            Call::Create { size, .. } | Call::Truncate { size, .. } | Call::Ftruncate { size, .. } => {
                (None, Some(size))
            }
            Call::Write { .. } | Call::Pwrite { .. } => (None, operation.expected.ok()),
            _ => (None, None),
        };
        self.put(&Ack {
            client,
            line: operation.line,
            op: operation.call.name().to_owned(),
            path: operation.call.path().and_then(path),
            new,
            handle: operation.call.handle(),
            bytes,
        })
    }
}

/// Content of a list of acknowledged mutations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Acks {
    /// Header of the file.
    pub header: Header,
    /// Last acknowledged line of each client. `None`: the client has no directory. `Some(0)`: only the directory
    /// exists.
    pub last: Vec<Option<u32>>,
    /// Clients with wrong results.
    pub mismatched: Vec<usize>,
    /// Number of acknowledged mutations.
    pub count: u64,
}

impl Acks {
    /// Reads a file. An incomplete last line is ignored, because a crash of loadgen may have caused it.
    pub fn read(path: &Path) -> anyhow::Result<Self> {
        let file = File::open(path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut lines = BufReader::new(file).lines();
        let first = lines.next().context("the list of acknowledged operations is empty")??;
        let header: Header = serde_json::from_str(&first)
            .with_context(|| format!("{} is no list of acknowledged operations", path.display()))?;
        anyhow::ensure!(header.loadgen_acks == VERSION, "version {} of the list is unknown", header.loadgen_acks);
        anyhow::ensure!(header.clients <= 1 << 20, "{} clients are too many", header.clients);
        let mut acks = Self { last: vec![None; header.clients], mismatched: Vec::new(), count: 0, header };
        let mut cut = None;
        for (index, line) in lines.enumerate() {
            anyhow::ensure!(cut.is_none(), "line {} of the list cannot be read", index + 1);
            let ack: Ack = match serde_json::from_str(&line?) {
                Ok(ack) => ack,
                Err(error) => {
                    cut = Some(error);
                    continue;
                }
            };
            let last = acks.last.get_mut(ack.client).with_context(|| format!("there is no client {}", ack.client))?;
            match ack.op.as_str() {
                "mismatch" => acks.mismatched.push(ack.client),
                _ => *last = Some(last.unwrap_or(0).max(ack.line)),
            }
            acks.count += u64::from(ack.op != "mismatch" && ack.op != "root");
        }
        Ok(acks)
    }
}
