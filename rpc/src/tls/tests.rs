use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::time::Duration;

use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_client::HealthClient;

use super::credential::Credential;
use super::*;
use crate::{Env, Shutdown};

const DEADLINE: Duration = Duration::from_secs(30);
const LOOPBACK: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

struct Site {
    dir: tempfile::TempDir,
    authority: Authority,
}

impl Site {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        Authority::create(dir.path()).unwrap();
        Self { authority: Authority::open(dir.path()).unwrap(), dir }
    }

    fn issue(&self, name: &str) -> PathBuf {
        self.authority.issue(name, DEFAULT_LIFETIME).unwrap().path
    }

    /// Returns the key, the certificate and the authority of a new credential.
    fn parts(&self, name: &str) -> [String; 3] {
        let text = std::fs::read_to_string(self.issue(name)).unwrap();
        let parts: Vec<_> = text.split("-----BEGIN").skip(1).map(|part| format!("-----BEGIN{part}")).collect();
        parts.try_into().unwrap()
    }

    fn write(&self, text: &str) -> PathBuf {
        let path = self.dir.path().join("written");
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        path
    }
}

async fn server(credential: Option<&Path>) -> String {
    let listener = net_with(credential).unwrap().bind(LOOPBACK).await.unwrap();
    let address = listener.local.to_string();
    tokio::spawn(crate::serve(listener, crate::standard_routes("pando.mon.v1").await, Shutdown::default()));
    address
}

/// Opens a stream that needs a credential.
async fn watch(
    net: &Arc<dyn Net>,
    address: &str,
) -> Result<tonic::Streaming<tonic_health::pb::HealthCheckResponse>, Error> {
    let mut client = HealthClient::new(crate::channel(net, address).unwrap());
    let answer = tokio::time::timeout(DEADLINE, client.watch(HealthCheckRequest::default())).await.unwrap();
    answer
        .map(tonic::Response::into_inner)
        .map_err(|status| Error::of_handshake(&status).unwrap_or_else(|| status.into()))
}

async fn refusal(credential: Option<&Path>, address: &str) -> String {
    let error = watch(&net_with(credential).unwrap(), address).await.unwrap_err();
    assert!(!error.is_retryable(), "{error:?}");
    error.message
}

async fn wait_for_end(mut stream: tonic::Streaming<tonic_health::pb::HealthCheckResponse>) {
    tokio::time::timeout(DEADLINE, async { while let Ok(Some(_)) = stream.message().await {} }).await.unwrap();
}

#[tokio::test]
async fn r72_a_caller_leaves_and_refuses_a_revoked_server() {
    let site = Site::new();
    let address = server(Some(&site.issue("mon.1"))).await;
    let net = net_with(Some(&site.issue("admin.a"))).unwrap();
    let open = watch(&net, &address).await.unwrap();
    net.refuse_revoked(&Arc::new(AccessList { revoked_names: ["mon.1".to_owned()].into(), ..AccessList::default() }));
    // The map of a slower watch does not undo that.
    net.refuse_revoked(&Arc::default());
    wait_for_end(open).await;
    let error = net.connect(address).await.map(drop).unwrap_err();
    assert!(error.to_string().contains("has a revoked credential of mon.1"), "{error}");
}

#[tokio::test]
async fn r72_open_connections_end_with_the_trust_in_their_authority() {
    let (old, new) = (Site::new(), Site::new());
    let both = |site: &Site, other: &Site, name| site.write(&(site.parts(name).concat() + &other.parts(name)[2]));
    let credential = both(&new, &old, "mon.1");
    let address = server(Some(&credential)).await;
    let of_old = watch(&net_with(Some(&both(&old, &new, "admin.a"))).unwrap(), &address).await.unwrap();
    let mut of_new = watch(&net_with(Some(&new.issue("admin.b"))).unwrap(), &address).await.unwrap();
    of_new.message().await.unwrap();
    new.write(&new.parts("mon.1").concat());
    wait_for_end(of_old).await;
    assert!(tokio::time::timeout(Duration::from_millis(50), of_new.message()).await.is_err(), "the other one stays");
}

#[tokio::test]
async fn r72_both_ends_refuse_strangers_and_name_the_cause() {
    let site = Site::new();
    let other = Site::new();
    let admin = site.issue("admin.root");
    let address = server(Some(&site.issue("mon.1"))).await;
    watch(&net_with(Some(&admin)).unwrap(), &address).await.unwrap();
    assert!(refusal(None, &address).await.contains("needs a credential"));
    assert!(refusal(Some(&other.issue("admin.root")), &address).await.contains("has another authority"));
    let trusting = other.write(&(other.parts("admin.x").concat() + &site.parts("admin.y")[2]));
    assert!(refusal(Some(&trusting), &address).await.contains("refuses the credential"));
    assert!(refusal(Some(&admin), &server(None).await).await.contains("runs without a credential"));
    assert!(refusal(Some(&admin), &server(Some(&site.issue("ci"))).await).await.contains("no certificate of a daemon"));
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r72_a_connection_ends_with_its_certificate_and_a_renewal_needs_no_restart() {
    let site = Site::new();
    let address = server(Some(&site.issue("mon.1"))).await;
    let path = site.authority.issue("admin.root", Duration::from_secs(3)).unwrap().path;
    let net = net_with(Some(&path)).unwrap();
    let mut stream = watch(&net, &address).await.unwrap();
    tokio::time::timeout(DEADLINE, async { while let Ok(Some(_)) = stream.message().await {} }).await.unwrap();
    assert!(watch(&net, &address).await.unwrap_err().is_credential_refused());
    assert!(net_with(Some(&path)).err().unwrap().message.contains("has expired on"));
    site.issue("admin.root");
    watch(&net, &address).await.unwrap();
}

#[test]
fn a_replaced_file_counts_only_if_it_is_valid_and_has_the_same_name() {
    let site = Site::new();
    let path = site.write(&site.parts("ci").concat());
    let net = net_with(Some(&path)).unwrap();
    let first = net.identity();
    for text in [String::new(), site.parts("other").concat()] {
        site.write(&text);
        assert_eq!(net.identity(), first);
    }
    std::fs::rename(site.issue("ci"), &path).unwrap();
    assert_ne!(net.identity(), first);
}

#[tokio::test]
async fn r72_a_caller_whose_file_has_another_authority_reaches_the_servers_of_both() {
    let [old, new] = [Site::new(), Site::new()];
    let net = net_with(Some(&old.write(&old.parts("ci").concat()))).unwrap();
    old.write(&new.parts("ci").concat());
    for site in [&old, &new] {
        net.connect(server(Some(&site.issue("mon.1"))).await).await.map(drop).unwrap();
    }
    assert!(net.credential_problem().unwrap().contains("has another authority"));
}

#[tokio::test]
async fn r19_a_killed_client_has_closed_its_connection() {
    let site = Site::new();
    let mut listener = net_with(Some(&site.issue("mds.0"))).unwrap().bind(LOOPBACK).await.unwrap();
    let connecting = net_with(Some(&site.issue("ci"))).unwrap().connect(listener.local.to_string());
    let serving = async {
        let mut admitted = crate::server::admit(listener.incoming.next().await.unwrap());
        admitted.write_all(b"settings").await.unwrap();
        admitted.flush().await.unwrap();
        admitted
    };
    let (client, mut admitted) = tokio::join!(connecting, serving);
    // A dropped stream sends no alert, like a killed process.
    drop(client.unwrap());
    admitted.read_u8().await.unwrap_err();
    assert!(tonic::transport::server::Connected::connect_info(&admitted).has_closed());
}

#[test]
fn the_parts_of_a_file_may_have_any_order_and_line_end() {
    let site = Site::new();
    let [key, certificate, authority] = site.parts("mon.1");
    let text = format!("\u{feff}{authority}subject=CN = mon.1\n{certificate}\n{authority}{}", key.trim_end());
    let path = site.write(&text.replace('\n', "\r\n"));
    assert_eq!(Env::of_daemon("mon.1", Some(&path), LOOPBACK).unwrap().net.identity().unwrap().name, "mon.1");
}

#[test]
fn an_unusable_file_is_refused_with_its_cause_and_without_its_content() {
    let site = Site::new();
    let [key, certificate, authority] = site.parts("ci");
    let cause = |path: &Path| net_with(Some(path)).err().unwrap().message;
    for (text, expected) in [
        (String::new(), "exactly one private key"),
        ([&*key, &key, &certificate, &authority].concat(), "exactly one private key"),
        ([&*key, &authority].concat(), "no certificate for its key"),
        ([&*key, &certificate].concat(), "no certificate of an authority"),
        ([&*key, &certificate, &Site::new().parts("ci")[2]].concat(), "not signed by an authority in the file"),
        (key[..100].to_owned(), "is damaged"),
    ] {
        let message = cause(&site.write(&text));
        assert!(message.contains(expected) && !message.contains(&key[30..60]), "{message}");
    }
    assert!(cause(&site.dir.path().join("missing")).contains("does not exist"));
    assert!(cause(site.dir.path()).contains("no small regular file"));
    assert!(cause(&site.dir.path().join("authority.key")).contains("no certificate of an authority"));
    let path = site.issue("mds.1");
    assert!(Env::of_daemon("mds.0", Some(&path), LOOPBACK).err().unwrap().message.contains("belongs to mds.1"));
    let set_mode = |mode| std::fs::set_permissions(&path, std::fs::Permissions::from_mode(mode)).unwrap();
    for mode in [0o660, 0o604] {
        set_mode(mode);
        assert!(cause(&path).contains("chmod 600"));
    }
    set_mode(0o440);
    if rustix::process::geteuid().is_root() {
        assert!(net_with(Some(&path)).is_ok());
        std::os::unix::fs::chown(&path, Some(1), None).unwrap();
    }
    assert!(cause(&path).contains("chmod 600"), "only root may let a group read");
}

#[test]
fn a_second_authority_does_not_replace_the_first() {
    let site = Site::new();
    let before = site.parts("ci")[2].clone();
    assert!(Authority::create(site.dir.path()).err().unwrap().message.contains("already"));
    let path = Authority::open(site.dir.path()).unwrap().issue("ci", DEFAULT_LIFETIME).unwrap().path;
    assert!(std::fs::read_to_string(path).unwrap().ends_with(&before));
}

#[test]
fn damaged_credentials_are_refused_or_keep_their_identity() {
    let pem = Site::new().parts("ci").concat().into_bytes();
    let identity = Credential::parse(&pem).unwrap().identity;
    let edits = prop::collection::vec((0..pem.len(), prop_oneof![any::<u8>(), b'A'..=b'Z']), 1..4);
    proptest!(|(edits in edits, length in prop_oneof![Just(pem.len()), 0..pem.len()])| {
        let mut damaged = pem.clone();
        for (at, byte) in edits {
            damaged[at] = byte;
        }
        if let Ok(credential) = Credential::parse(&damaged[..length]) {
            prop_assert_eq!(&credential.identity, &identity);
        }
    });
}

#[test]
fn the_credential_of_a_host_has_a_common_name_that_release_0_6_accepts() {
    let site = Site::new();
    let file = site.issue("mds.host-a");
    let parts = credential::Parts::parse(&std::fs::read(&file).unwrap()).unwrap();
    assert_eq!(credential::common_name(&parts.key.cert[0]).unwrap(), "mds.1024");
    assert_eq!(identity_in(&file).unwrap().name, "mds.host-a");
}
