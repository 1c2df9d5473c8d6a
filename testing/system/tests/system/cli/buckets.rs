//! `pando up` on a real S3 server, behind a proxy that answers some requests with errors (R52).

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex};

use pando_test_support::servers::S3Server;
use pando_test_support::wait::wait_until;
use tempfile::TempDir;

use crate::cli::{Up, failure, pando, stdout};

/// The answer of the proxy to a request.
enum Answer {
    Pass,
    Refuse(u16, &'static str),
    /// The server gets the request, and the client an error.
    PassAndRefuse(u16, &'static str),
}

/// Chooses the answer from the first line and the headers of a request.
type Rule = Box<dyn FnMut(&str) -> Answer + Send>;

struct Bucket {
    server: S3Server,
    endpoint: String,
    rule: Arc<Mutex<Rule>>,
    dir: TempDir,
}

/// Reads the first line and the headers of a message, and makes it the last one of its connection.
fn read_head(stream: &mut BufReader<TcpStream>) -> io::Result<String> {
    let mut head = String::new();
    while stream.read_line(&mut head)? > "\r\n".len() {}
    Ok(head.replacen("\r\n", "\r\nconnection: close\r\n", 1))
}

fn relay(client: TcpStream, server: &str, rule: &Mutex<Rule>) -> io::Result<()> {
    let mut client = BufReader::new(client);
    let head = read_head(&mut client)?;
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    client.read_exact(&mut body)?;
    let forward = || {
        let mut server = BufReader::new(TcpStream::connect(server)?);
        server.get_mut().write_all(&[head.as_bytes(), &body].concat())?;
        read_head(&mut server).map(|reply| (reply, server))
    };
    let answer = rule.lock().unwrap()(&head);
    let (status, code) = match answer {
        Answer::Pass => {
            // The server does not always close its connection, so the reply must not wait for that.
            let (reply, mut server) = forward()?;
            client.get_mut().write_all(reply.as_bytes())?;
            return io::copy(&mut server, client.get_mut()).map(drop);
        }
        Answer::PassAndRefuse(status, code) => forward().map(|_| (status, code))?,
        Answer::Refuse(status, code) => (status, code),
    };
    write!(client.get_mut(), "HTTP/1.1 {status} X\r\nconnection: close\r\n\r\n<Error><Code>{code}</Code></Error>")
}

impl Bucket {
    fn start() -> Option<Self> {
        if !cfg!(feature = "s3") {
            pando_test_support::skip("`cargo test --workspace --features s3`");
            return None;
        }
        let server = S3Server::start()?;
        let address = server.environment()[0].1.replace("http://", "");
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let rule: Arc<Mutex<Rule>> = Arc::new(Mutex::new(Box::new(|_| Answer::Pass)));
        let shared = Arc::clone(&rule);
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let address = address.clone();
                let rule = Arc::clone(&shared);
                std::thread::spawn(move || relay(client, &address, &rule));
            }
        });
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("file"), content()).unwrap();
        Some(Self { server, endpoint, rule, dir })
    }

    fn answer(&self, rule: impl FnMut(&str) -> Answer + Send + 'static) {
        *self.rule.lock().unwrap() = Box::new(rule);
    }

    fn up(&self) -> Command {
        let mut command = Command::new(crate::pando_program());
        command.args(["up", "--json", "--mon-port=0", "--osds=1", "--data-store=s3://pando/p", "--data"]);
        command.arg(self.dir.path().join("data")).envs(self.server.environment());
        command.env("AWS_ENDPOINT", &self.endpoint).env("RUST_LOG", "off");
        command
    }

    fn put(&self, up: &Up, path: &str) -> std::process::Output {
        pando(&up.mons, &["put", self.dir.path().join("file").to_str().unwrap(), path])
    }
}

fn content() -> String {
    "0123456789".repeat(20_000)
}

#[test]
fn a_bucket_that_refuses_writes_is_read_and_a_quota_is_enospc() {
    let Some(bucket) = Bucket::start() else { return };
    let up = Up::run(bucket.up());
    stdout(&bucket.put(&up, "/old"));
    let status = || String::from_utf8(pando(&up.mons, &["status"]).stdout).unwrap();
    for code in ["QuotaExceeded", "AccessDenied"] {
        bucket.answer(move |head| if head.starts_with("PUT") { Answer::Refuse(403, code) } else { Answer::Pass });
        if code == "QuotaExceeded" {
            // The first write meets the quota before any check does.
            for path in ["/first", "/second"] {
                let (_, message) = failure(&bucket.put(&up, path));
                assert!(message.contains("the bucket is full") && message.contains("ENOSPC"), "{message}");
            }
        }
        wait_until(code, || status().contains(code));
        assert!(stdout(&pando(&up.mons, &["cat", "/old"])) == content());
        bucket.answer(|_| Answer::Pass);
        wait_until("the bucket takes writes", || bucket.put(&up, "/new").status.success());
        assert!(stdout(&pando(&up.mons, &["cat", "/new"])) == content());
    }
}

#[test]
fn a_cluster_starts_despite_throttling_and_errors_for_stored_writes() {
    let Some(bucket) = Bucket::start() else { return };
    let mut requests = 0;
    let mut has_failed = std::collections::HashSet::new();
    bucket.answer(move |head| {
        requests += 1;
        let line_with = |prefix| head.lines().find(|line| line.starts_with(prefix)).unwrap_or_default().to_owned();
        match head.starts_with("PUT") {
            _ if requests <= 6 => Answer::Refuse(503, "SlowDown"),
            true if has_failed.insert(["PUT", "x-amz-content-sha256"].map(line_with)) => {
                Answer::PassAndRefuse(500, "InternalError")
            }
            _ => Answer::Pass,
        }
    });
    let up = Up::run(bucket.up());
    stdout(&bucket.put(&up, "/file"));
    assert!(stdout(&pando(&up.mons, &["cat", "/file"])) == content());
}

#[test]
fn an_endpoint_without_a_scheme_and_the_code_of_a_refusal_are_named() {
    let Some(bucket) = Bucket::start() else { return };
    let (_, message) = failure(&bucket.up().env("AWS_ENDPOINT", "localhost:1").output().unwrap());
    assert!(message.contains("$AWS_ENDPOINT is `localhost:1`"), "{message}");
    assert!(!bucket.dir.path().join("data").exists());
    bucket.answer(|_| Answer::Refuse(403, "InvalidAccessKeyId"));
    let (_, message) = failure(&bucket.up().output().unwrap());
    assert!(message.contains("HTTP 403 InvalidAccessKeyId"), "{message}");
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r144_a_running_cluster_follows_the_setting_in_its_bucket() {
    let Some(bucket) = Bucket::start() else { return };
    let sent = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&sent);
    bucket.answer(move |head| {
        let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<usize>().ok());
        *counted.lock().unwrap() += length.unwrap_or(0);
        Answer::Pass
    });
    let up = Up::run(bucket.up());
    stdout(&bucket.put(&up, "/before"));
    for value in ["on", "off"] {
        stdout(&pando(&up.mons, &["setting", "set", "compression", value]));
        wait_until("the uploads follow the setting", || {
            *sent.lock().unwrap() = 0;
            stdout(&bucket.put(&up, &format!("/{value}")));
            (*sent.lock().unwrap() < content().len() / 2) == (value == "on")
        });
    }
    for path in ["/before", "/on", "/off"] {
        assert!(stdout(&pando(&up.mons, &["cat", path])) == content());
    }
}
