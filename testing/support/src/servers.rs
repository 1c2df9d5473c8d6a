//! PostgreSQL and SeaweedFS as child processes, for tests of external stores. All functions panic if a step fails.
//!
//! A test is skipped if its server is not installed, unless `$PANDO_NO_SKIP` or `$PANDO_REQUIRE_SERVERS` is set.

use std::fs::File;
use std::io::Write as _;
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

use crate::ports::reserve_port;
use crate::process::{Process, START};
pub use crate::wait::wait_until;

/// User and group `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// Returns the directory of a program: one of `$PATH`, or one of Debian's directories for servers.
fn find_directory(program: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let debian = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let found = debian
        .map(|version| version.path().join("bin"))
        .chain(std::env::split_paths(&path))
        .chain(["/usr/sbin".into()])
        .find(|dir| dir.join(program).is_file());
    if found.is_none() {
        assert!(std::env::var_os("PANDO_REQUIRE_SERVERS").is_none(), "`{program}` is not installed");
        crate::skip(format_args!("`{program}`; see .ci/lib/servers"));
    }
    found
}

fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

fn spawn(command: &mut Command, dir: &Path, mut is_ready: impl FnMut() -> bool) -> Process {
    let log = dir.join("log");
    let mut process = Process::spawn(command.stderr(File::create(&log).unwrap())).unwrap();
    wait_until("the server answers", || {
        assert!(!process.has_ended(), "{}", std::fs::read_to_string(&log).unwrap());
        is_ready()
    });
    process
}

/// A PostgreSQL server with the user `pando` and the database `postgres`.
pub struct Postgres {
    programs: PathBuf,
    port: u16,
    process: Option<Process>,
    dir: TempDir,
}

impl Postgres {
    /// Starts a new server, if PostgreSQL is installed.
    pub fn start() -> Option<Self> {
        Some(Self::create(find_directory("initdb")?, "initdb", &["--auth=trust", "--locale=C", "--username=pando"]))
    }

    /// Starts a synchronous standby of this server.
    pub fn start_standby(&self) -> Self {
        let standby = Self::create(self.programs.clone(), "pg_basebackup", &["-R", "-cfast", "-d", &self.url(&[])]);
        self.set("synchronous_standby_names", "*");
        self.wait_for("select sync_state = 'sync' from pg_stat_replication");
        standby
    }

    /// Starts PgBouncer with some settings in front of this server, if it is installed. Returns it with its URL.
    pub fn start_pooler(&self, settings: &str) -> Option<(Process, String)> {
        let program = find_directory("pgbouncer")?.join("pgbouncer");
        let port = reserve_port();
        let text = format!(
            "[databases]\npostgres = host=127.0.0.1 port={} user=pando\n\
             [pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n{settings}\n",
            self.port
        );
        std::fs::write(self.dir.path().join("pooler.ini"), text).unwrap();
        let is_ready = || TcpStream::connect(("127.0.0.1", port)).is_ok();
        let pooler = spawn(self.command(program).arg("pooler.ini"), self.dir.path(), is_ready);
        Some((pooler, format!("postgres://pando@127.0.0.1:{port}/postgres")))
    }

    fn create(programs: PathBuf, program: &str, arguments: &[&str]) -> Self {
        let mut server = Self { programs, port: reserve_port(), process: None, dir: tempfile::tempdir().unwrap() };
        if geteuid().is_root() {
            std::os::unix::fs::chown(server.dir.path(), Some(NOBODY), Some(NOBODY)).unwrap();
        }
        run(server.command(program).args(["-D", "data", "--no-sync"]).args(arguments));
        server.restart();
        server
    }

    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.current_dir(self.dir.path()).env("HOME", self.dir.path());
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        command
    }

    /// Starts the server again after [`kill`](Self::kill).
    pub fn restart(&mut self) {
        let mut command = self.command("postgres");
        command.args(["-D", "data", "-h", "127.0.0.1", "-k", "", "--dynamic-shared-memory-type=mmap"]);
        let is_ready = || self.command("pg_isready").args(["-q", "-d", &self.url(&[])]).status().unwrap().success();
        self.process = Some(spawn(command.arg(format!("-p{}", self.port)), self.dir.path(), is_ready));
    }

    /// Kills all processes of the server with SIGKILL.
    pub fn kill(&mut self) {
        self.process.as_ref().expect("the server runs").signal(Signal::STOP);
        // Each process has a process group of its own, but all work in the data directory.
        let data = self.data_dir().canonicalize().unwrap();
        wait_until("all processes have ended", || {
            let processes = std::fs::read_dir("/proc").unwrap().flatten();
            let own = processes.filter(|entry| entry.path().join("cwd").read_link().is_ok_and(|dir| dir == data));
            let pids = own.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
            pids.filter(|pid| kill_process(*pid, Signal::KILL).is_ok()).count() == 0
        });
        self.process = None;
    }

    /// Returns the data directory.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the URL that names this server, and then the others.
    pub fn url(&self, others: &[&Self]) -> String {
        let hosts: Vec<_> = [self].iter().chain(others).map(|server| format!("127.0.0.1:{}", server.port)).collect();
        format!("postgres://pando@{}/postgres", hosts.join(","))
    }

    /// Runs statements, and returns their output.
    pub fn sql(&self, statements: &str) -> String {
        run(self.command("psql").args(["-XAt", "-c", statements, &self.url(&[])]))
    }

    /// Waits until a query returns true.
    pub fn wait_for(&self, query: &str) {
        wait_until(query, || self.sql(query) == "t");
    }

    /// Changes a setting.
    pub fn set(&self, name: &str, value: &str) {
        self.sql(&format!("alter system set {name} = '{value}'"));
        self.sql("select pg_reload_conf()");
        self.wait_for(&format!("select current_setting('{name}') = '{value}'"));
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        if let Some(process) = &mut self.process {
            let _ = process.end_by(Signal::QUIT, START);
        }
    }
}

/// A SeaweedFS server with the bucket `pando`.
pub struct S3Server {
    program: PathBuf,
    /// The HTTP and gRPC ports of the parts in [`Self::PARTS`].
    ports: [(u16, u16); 4],
    process: Option<Process>,
    dir: TempDir,
}

impl S3Server {
    const PARTS: [&str; 4] = ["s3", "master", "volume", "filer"];

    /// Starts a new server, if `weed` is installed.
    pub fn start() -> Option<Self> {
        let (program, ports) =
            (find_directory("weed")?.join("weed"), Self::PARTS.map(|_| (reserve_port(), reserve_port())));
        let mut server = Self { program, ports, process: None, dir: tempfile::tempdir().unwrap() };
        server.restart();
        let mut command = Command::new(&server.program);
        command.arg("shell").arg(format!("-master=127.0.0.1:{}.{}", ports[1].0, ports[1].1));
        let mut shell = Process::spawn(command.stderr(std::process::Stdio::null())).unwrap();
        shell.take_stdin()?.write_all(b"s3.bucket.create -name pando\n").unwrap();
        assert!(shell.wait(START).unwrap().success());
        Some(server)
    }

    /// Starts the server again after [`kill`](Self::kill).
    pub fn restart(&mut self) {
        let mut command = Command::new(&self.program);
        command.current_dir(self.dir.path()).env("TMPDIR", self.dir.path()).envs(self.environment());
        command.args(["server", "-ip=127.0.0.1", "-dir=.", "-s3", "-s3.port.iceberg=0", "-volume.max=100"]);
        command.args(["-master.volumeSizeLimitMB=256", "-master.telemetry=false", "-master.peers=none"]);
        for (part, (http, grpc)) in Self::PARTS.into_iter().zip(self.ports) {
            command.args([format!("-{part}.port={http}"), format!("-{part}.port.grpc={grpc}")]);
        }
        let is_ready = || self.ports.iter().all(|(port, _)| TcpStream::connect(("127.0.0.1", *port)).is_ok());
        self.process = Some(spawn(&mut command, self.dir.path(), is_ready));
    }

    /// Kills the server with SIGKILL.
    pub fn kill(&mut self) {
        self.process = None;
    }

    /// Returns the environment variables for clients.
    pub fn environment(&self) -> Vec<(&'static str, String)> {
        let endpoint = format!("http://127.0.0.1:{}", self.ports[0].0);
        vec![("AWS_ENDPOINT", endpoint), ("AWS_ACCESS_KEY_ID", "test".into()), ("AWS_SECRET_ACCESS_KEY", "test".into())]
    }
}
