//! A secured cluster: the roles of all methods, the owners of sessions, renewal and revocation.

mod limits;
mod modified_client;
mod rights;
mod snapshot_routes;
mod squash;
mod tokens;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use pando_client::{Client, Errno};
use pando_local_cluster::{LocalCluster, Options};
use pando_mon_client::MonClient;
use pando_proto::access::Role;
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::lease_service_client::LeaseServiceClient;
use pando_proto::mds::session_service_client::SessionServiceClient;
use pando_proto::mds::{Attach, ClientFrame, Hello, LeaseRequest, client_frame, lease_request};
use pando_proto::methods::rule_of;
use pando_proto::mon::cluster_service_client::ClusterServiceClient;
use pando_proto::mon::{self, RevokeRequest, User};
use pando_proto::osd::{ObjectId, TrimKind};
use pando_proto::rights::Right;
use pando_proto::{Epoch, Error};
use pando_rpc::tls::{self, Authority, DEFAULT_LIFETIME};
use pando_rpc::{Net, Shutdown};
use pando_test_support::LONG_LEASE_MILLIS;
use pando_test_support::ports::reserve_port;
use pando_test_support::wait::{wait_until_async, within};
use prost::Message as _;
use tokio::io::AsyncWriteExt as _;
use tonic::codegen::{Service as _, http, tokio_stream};
use tonic::transport::Channel;
use tonic::{Code, Status};

/// Content that is too large for an inode.
static LARGE: [u8; 300_000] = [7; 300_000];

struct Site {
    cluster: LocalCluster,
    authority: Authority,
}

async fn with_site(test: impl AsyncFnOnce(&Site)) {
    let site = within(Site::start()).await;
    within(test(&site)).await;
    within(site.cluster.shutdown()).await;
}

impl Site {
    /// Starts a cluster with the default leases. A rank waits that long for a modified client that answers no recall.
    async fn start() -> Self {
        let options = Options { osds: 1, replicas: 1, mon_port: reserve_port(), ..Options::default() };
        let cluster = LocalCluster::start_secured(options.memory()).await.unwrap();
        let authority = Authority::open(cluster.credential().unwrap().parent().unwrap()).unwrap();
        Self { cluster, authority }
    }

    fn issue(&self, name: &str) -> PathBuf {
        self.authority.issue(name, DEFAULT_LIFETIME).unwrap().path
    }

    async fn add_user(&self, name: &str, is_viewer: bool) {
        let rights = if is_viewer { Vec::new() } else { vec![Right::Write.to(ROOT_SUBTREE)] };
        self.cluster.admin().admin().add_user(User { is_viewer, rights, ..User::client(name) }).await.unwrap();
        self.issue(name);
    }

    async fn revoke(&self, name: &str, serial: &str) -> Result<Epoch, Error> {
        self.cluster.admin().admin().revoke(RevokeRequest { name: name.into(), serial: serial.into() }).await
    }

    async fn wait_for_warning(&self, is_wanted: impl Fn(&String) -> bool) {
        let admin = self.cluster.admin().admin();
        wait_until_async("the status warns", async || admin.status().await.unwrap().warnings.iter().any(&is_wanted))
            .await;
    }

    fn net(&self, name: &str) -> Arc<dyn Net> {
        tls::net_with(Some(&self.authority.path_of(name))).unwrap()
    }

    fn mons(&self, name: &str) -> MonClient {
        MonClient::new(self.net(name), self.cluster.mon_addresses()).unwrap()
    }

    async fn connect(&self, name: &str) -> Result<Client, pando_client::Error> {
        Client::builder(self.cluster.mon_addresses())
            .root_user()
            .credential(self.authority.path_of(name))
            .connect()
            .await
    }

    /// Returns the address of the daemon that serves a package.
    fn address(&self, package: &str) -> String {
        match package {
            "pando.mds.v1" => self.cluster.mds_address().unwrap().to_string(),
            "pando.osd.v1" => self.cluster.osd_addresses()[&0].to_string(),
            _ => self.cluster.mon_addresses()[0].clone(),
        }
    }

    fn channel(&self, name: &str, package: &str) -> Channel {
        pando_rpc::channel(&self.net(name), &self.address(package)).unwrap()
    }
}

/// Calls a method without a request, so that it has no effect. Returns the code of a refusal by the guard.
async fn refusal(channel: &mut Channel, path: &str) -> Option<Code> {
    let request = http::Request::post(path).header("content-type", "application/grpc");
    std::future::poll_fn(|cx| channel.poll_ready(cx)).await.unwrap();
    let response = channel.call(request.body(tonic::body::Body::empty()).unwrap()).await.unwrap();
    let code = Status::from_header_map(response.headers())?.code();
    matches!(code, Code::Unauthenticated | Code::PermissionDenied).then_some(code)
}

/// Returns the paths of the methods in each package.
fn methods() -> Vec<(String, Vec<String>)> {
    let files = prost_types::FileDescriptorSet::decode(pando_proto::FILE_DESCRIPTOR_SET).unwrap().file;
    let services = files.iter().flat_map(|file| file.service.iter().map(move |service| (file.package(), service)));
    let paths = |(package, service): (&str, &prost_types::ServiceDescriptorProto)| {
        let path =
            |method: &prost_types::MethodDescriptorProto| format!("/{package}.{}/{}", service.name(), method.name());
        (package.to_owned(), service.method.iter().map(path).collect())
    };
    services.map(paths).collect()
}

#[tokio::test]
async fn r172_a_request_that_names_no_right_grants_none_and_takes_none() {
    with_site(async |site| {
        site.add_user("old", false).await;
        let mons = site.cluster.admin().admin();
        for name in ["new", "old"] {
            mons.add_user(User::client(name)).await.unwrap();
        }
        let users = mons.access_list().await.unwrap().users;
        let rights_of = |name: &str| users.iter().find(|user| user.name == name).unwrap().rights.clone();
        assert_eq!([rights_of("new"), rights_of("old")], [vec![], vec![Right::Write.to(ROOT_SUBTREE)]]);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r72_each_method_admits_exactly_the_roles_of_its_rule() {
    with_site(async |site| {
        site.add_user("client", false).await;
        site.add_user("viewer", true).await;
        site.issue("admin.revoked");
        site.revoke("admin.revoked", "").await.unwrap();
        let roles = [
            ("mon.1", Role::Mon),
            ("osd.host-0", Role::Osd),
            ("mds.0", Role::Mds),
            ("admin.root", Role::Admin),
            ("viewer", Role::Viewer),
            ("client", Role::Client),
        ];
        let mut admitted = BTreeSet::new();
        for (name, role) in roles {
            for (package, paths) in methods() {
                let mut channel = site.channel(name, &package);
                for path in paths {
                    let is_allowed =
                        rule_of(&path).unwrap_or_else(|| panic!("{path} has no rule")).roles.contains(&role);
                    let expected = (!is_allowed).then_some(Code::PermissionDenied);
                    assert_eq!(refusal(&mut channel, &path).await, expected, "{name} calls {path}");
                    if is_allowed {
                        admitted.insert((name, path));
                    }
                }
            }
        }
        for net in [site.net("admin.revoked"), tls::net_with(None).unwrap()] {
            for (package, paths) in methods() {
                for path in paths {
                    let mut channel = pando_rpc::channel(&net, &site.address(&package)).unwrap();
                    assert_eq!(refusal(&mut channel, &path).await, Some(Code::Unauthenticated), "{path}");
                }
            }
        }

        // These limits do not come from the table.
        for (name, path) in admitted {
            let (service, method) = path.rsplit_once('.').unwrap().1.split_once('/').unwrap();
            let is_expected = match name {
                "viewer" => {
                    ["Get", "List", "Explain", "Watch", "OpenConsole"].iter().any(|verb| method.starts_with(verb))
                        && ["AdminService", "ClusterService", "CacheService"].contains(&service)
                }
                "client" => {
                    ["GetMap", "WatchMap", "RegisterClient", "EndSession", "ReportUnreachable"].contains(&method)
                        || ["NamespaceService", "SessionService", "LeaseService", "ObjectService"].contains(&service)
                }
                _ => service != "RaftService" || name == "mon.1",
            };
            assert!(is_expected, "{name} may call {path}");
        }
    })
    .await;
}

#[tokio::test]
async fn r73_a_session_belongs_to_its_identity() {
    with_site(async |site| {
        site.add_user("a", false).await;
        site.add_user("b", false).await;
        let a = site.connect("a").await.unwrap();
        let map = site.cluster.admin().get_map(Epoch(0)).await.unwrap();
        let is_foreign = |error: Error| assert_eq!(error.errno, Errno::EPERM, "{error}");

        let mut cluster = ClusterServiceClient::new(site.channel("b", "pando.mon.v1"));
        let request = mon::RegisterClientRequest {
            nonce: map.sessions[&a.id()].nonce.clone().into(),
            version: Some(pando_mon_client::version()),
            ..Default::default()
        };
        assert_ne!(cluster.register_client(request).await.unwrap().get_ref().client_id, a.id().0);
        let (own, _) = site.mons("b").register_client("b").await.unwrap();
        is_foreign(site.mons("b").end_session(a.id(), false).await.unwrap_err());
        is_foreign(site.mons("b").evict_sessions(&[own, a.id()]).await.unwrap_err());
        is_foreign(site.mons("b").register_rank_session(pando_proto::Rank(0), 1).await.unwrap_err());
        let report = mon::ReportUnreachableRequest { client_id: a.id().0, ..Default::default() };
        is_foreign(cluster.report_unreachable(report).await.unwrap_err().into());

        let hello = Hello { cluster_id: map.cluster_id.to_vec().into(), client_id: a.id().0, map_epoch: map.epoch.0 };
        let frame = ClientFrame { frame: Some(client_frame::Frame::Hello(hello.clone())) };
        let mut sessions = SessionServiceClient::new(site.channel("b", "pando.mds.v1"));
        let mut frames = sessions.stream(tokio_stream::once(frame)).await.unwrap().into_inner();
        is_foreign(frames.message().await.unwrap_err().into());
        let attach = lease_request::Request::Attach(Attach { hello: Some(hello), subtree: 1, ..Attach::default() });
        let mut leases = LeaseServiceClient::new(site.channel("b", "pando.mds.v1"));
        is_foreign(leases.stream(tokio_stream::once(LeaseRequest { request: Some(attach) })).await.unwrap_err().into());

        let watch = site.mons("b").watch(site.mons("b").get_map(Epoch(0)).await.unwrap(), Shutdown::default());
        let objects =
            |session| pando_osd_client::ObjectClient::new(site.net("b"), watch.clone(), session, Shutdown::default());
        let object = ObjectId { pool: map.data_pool().0, ino: 5000, index: 0, vintage: None };
        is_foreign(objects(a.id()).write(object, 1, 0, "b".into()).await.unwrap_err());
        is_foreign(objects(own).trim(object, 1, TrimKind::Delete, 0, 0).await.unwrap_err());

        a.write("/large", &LARGE[..]).await.unwrap();
        assert!(a.read("/large").await.unwrap() == LARGE[..]);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r73_a_daemon_acts_only_in_its_own_name() {
    with_site(async |site| {
        site.issue("mds.7");
        site.issue("mon.7");
        site.issue("mds.1");
        site.issue("mds.here");
        site.issue("mds.there");
        let reserve = || mon::ReserveRanksRequest { host: "here".to_owned(), count: 1, ..Default::default() };
        for name in ["mds.7", "mds.there"] {
            assert_eq!(site.mons(name).reserve_ranks(reserve()).await.unwrap_err().errno, Errno::EPERM, "{name}");
        }
        assert_eq!(site.mons("mds.here").reserve_ranks(reserve()).await.unwrap(), [1]);
        site.add_user("a", false).await;
        let addresses = vec![site.address("pando.mds.v1"), site.address("pando.mon.v1")];
        MonClient::new(site.net("a"), addresses).unwrap().register_client("R47: a rank is no mon").await.unwrap();
        let as_rank_0 = mon::RegisterRankRequest::default();
        assert_eq!(site.mons("mds.7").register_rank(as_rank_0).await.unwrap_err().errno, Errno::EPERM);
        for (name, daemon) in [
            ("mds.7", pando_mon_client::Daemon::Rank(pando_proto::Rank(0))),
            ("mds.here", pando_mon_client::Daemon::Rank(pando_proto::Rank(0))),
            ("mds.there", pando_mon_client::Daemon::Rank(pando_proto::Rank(1))),
            ("mds.1", pando_mon_client::Daemon::Rank(pando_proto::Rank(1))),
            ("mds.7", pando_mon_client::Daemon::Osd(pando_proto::OsdId(1))),
            ("osd.host-0", pando_mon_client::Daemon::Rank(pando_proto::Rank(0))),
        ] {
            assert_eq!(site.mons(name).release_lease(daemon, 1).await.unwrap_err().errno, Errno::EPERM, "{name}");
        }
        let mut raft = mon::raft_service_client::RaftServiceClient::new(site.channel("mon.7", "pando.mon.v1"));
        let as_mon_2 = mon::DeliverRequest { mon_id: 2, ..Default::default() };
        assert_eq!(raft.deliver(as_mon_2).await.unwrap_err().code(), Code::PermissionDenied);
    })
    .await;
}

#[tokio::test]
async fn r73_the_maps_of_a_client_show_only_the_ids_of_sessions() {
    with_site(async |site| {
        site.add_user("a", false).await;
        site.add_user("secret-user", false).await;
        let a = site.connect("a").await.unwrap();
        let mut maps = vec![a.map()];
        // The first change comes as a whole map, and the second one as a change of sessions.
        let mut others = Vec::new();
        for _ in 0..2 {
            others.push(site.connect("secret-user").await.unwrap());
            let newest = others.last().unwrap().id();
            wait_until_async("the map has the session", async || a.map().sessions.contains_key(&newest)).await;
            maps.push(a.map());
        }
        maps.push(site.mons("a").get_map(Epoch(0)).await.unwrap());
        let mut cluster = ClusterServiceClient::new(site.channel("a", "pando.mon.v1"));
        let reduced_for = others[0].id().0;
        let asked = cluster.get_map(mon::GetMapRequest { reduced_for, ..Default::default() }).await.unwrap();
        let mut watched = cluster.watch_map(mon::WatchMapRequest { reduced_for, ..Default::default() }).await.unwrap();
        let reduced = [asked.into_inner().map, watched.get_mut().message().await.unwrap().unwrap().map];
        for map in maps.iter().map(|map| map.to_proto()).chain(reduced.into_iter().flatten()) {
            assert!(map.access.unwrap_or_default().users.is_empty() && map.stores.is_none());
            assert!(!map.sessions.is_empty());
            for session in map.sessions {
                assert_eq!([session.description, session.address, session.identity].concat(), "");
                assert!(session.nonce.is_empty());
            }
        }
        assert!(!a.session_has_ended(others[0].id()).await.unwrap());
    })
    .await;
}

#[tokio::test]
async fn r72_a_revoked_name_loses_its_sessions_and_its_open_streams() {
    with_site(async |site| {
        site.add_user("a", false).await;
        let a = site.connect("a").await.unwrap();
        a.write("/large", &LARGE[..]).await.unwrap();
        let mut watches = Vec::new();
        for package in ["pando.mon.v1", "pando.mds.v1", "pando.osd.v1"] {
            let mut health = tonic_health::pb::health_client::HealthClient::new(site.channel("a", package));
            watches.push(health.watch(tonic_health::pb::HealthCheckRequest::default()).await.unwrap().into_inner());
        }
        let epoch = site.revoke("a", "").await.unwrap();
        assert!(site.cluster.admin().get_map(epoch).await.unwrap().session_has_ended(a.id()));
        for mut watch in watches {
            while let Ok(Some(_)) = watch.message().await {}
        }
        a.ended().await;
        assert!(a.read("/large").await.is_err());
        site.issue("a");
        let error = site.connect("a").await.unwrap_err();
        assert!(error.errno() == Errno::EACCES && error.to_string().contains("was revoked"), "{error}");
        for name in ["admin.root", "mon.1"] {
            assert_eq!(site.revoke(name, "").await.unwrap_err().errno, Errno::EBUSY, "{name}");
        }
        assert_eq!(site.revoke("misspelt", "").await.unwrap_err().errno, Errno::ENODEV);
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/run runs it"]
async fn r72_clients_and_daemons_go_on_when_their_old_credentials_are_revoked() {
    with_site(async |site| {
        site.add_user("a", false).await;
        let a = site.connect("a").await.unwrap();
        let stolen = site.authority.path_of("stolen");
        std::fs::copy(site.authority.path_of("a"), &stolen).unwrap();
        for name in ["a", "mds.0", "osd.host-0", "mon.1"] {
            let old = tls::identity_in(&site.authority.path_of(name)).unwrap();
            site.issue(name);
            site.revoke("", &old.serial.to_uppercase()).await.unwrap();
            a.write(format!("/{name}"), &LARGE[..]).await.unwrap();
        }
        assert_eq!(site.connect("stolen").await.unwrap_err().errno(), Errno::EACCES);
        assert!(a.read("/a").await.unwrap() == LARGE[..]);
        assert!(site.cluster.dead_daemons().is_empty());

        // A certificate begins a day before it is made, so this one is in the last sixth of its life.
        site.authority.issue("mds.0", Duration::from_secs(3600)).unwrap();
        let is_expiry = |warning: &String| warning.starts_with("the credential of mds.0 expires on");
        site.wait_for_warning(is_expiry).await;
        std::fs::write(site.authority.path_of("osd.host-0"), "damaged").unwrap();
        site.wait_for_warning(|warning| warning.starts_with("osd.") && warning.contains("cannot start again")).await;
    })
    .await;
}

#[tokio::test]
#[ignore = "slow: .ci/soak runs it"]
async fn r72_a_thousand_unfinished_handshakes_lock_nobody_out() {
    with_site(async |site| {
        site.cluster.admin().admin().set_setting("lease_millis", &LONG_LEASE_MILLIS.to_string()).await.unwrap();
        site.add_user("a", false).await;
        let before = site.cluster.admin().get_map(Epoch(0)).await.unwrap();
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        tokio::spawn(site.net("a").connect(listener.local_addr().unwrap().to_string()));
        let mut client_hello = Vec::with_capacity(4096);
        tokio::io::AsyncReadExt::read_buf(&mut listener.accept().await.unwrap().0, &mut client_hello).await.unwrap();

        for package in ["pando.mon.v1", "pando.mds.v1", "pando.osd.v1"] {
            let mut strangers = Vec::new();
            for length in [0, 9, client_hello.len()].into_iter().cycle().take(1000) {
                let mut stream = tokio::net::TcpStream::connect(site.address(package)).await.unwrap();
                stream.write_all(&client_hello[..length]).await.unwrap();
                strangers.push(stream);
            }
            site.connect("a").await.unwrap().write(format!("/{package}"), &LARGE[..]).await.unwrap();
        }
        let after = site.cluster.admin().get_map(Epoch(0)).await.unwrap();
        assert_eq!((&after.ranks, &after.pgs), (&before.ranks, &before.pgs), "no daemon has lost its lease");
    })
    .await;
}
