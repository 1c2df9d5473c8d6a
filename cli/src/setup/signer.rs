//! The signer: the process that holds the authority's key while a token is open, and answers joins (R185).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::StreamExt as _;
use pando_cluster_map::ClusterMap;
use pando_grammar::address::MON_PORT;
use pando_proto::ids::hex_id;
use pando_proto::{Epoch, mon, shown};
use pando_rpc::tls::{Authority, DEFAULT_LIFETIME};
use pando_rpc::{BoxIo, Net as _, TcpNet};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::admission::{self, Decision};
use super::ledger::{Join, Ledger, OpenToken};
use super::machine::Machine;
use super::now;
use super::protocol::{self, Answer, CONNECT_TIMEOUT, Certified, Holder, JoinRequest, Welcome};
use super::token::{digest_of, id_of};
use crate::failure::{Failure, Result};
use crate::output;
use crate::session::Session;

/// The user as which commands on the other hosts look at the cluster.
pub const VIEWER: &str = "pando-hosts";
/// The time for a call to the mons, who may be electing a leader.
const MON_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_CONNECTIONS: usize = 256;
/// The ports of a joining host that the signer tries.
const MAX_PORTS: usize = 4;
/// The length of the name of a client machine in the ledger.
const MAX_NAME_CHARS: usize = 64;
/// The pause between two looks for open tokens.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

struct Signer {
    machine: Machine,
    authority: Authority,
    /// One task at a time may open the ledger, whose lock would block the thread.
    turn: Mutex<()>,
}

/// Answers joins until no token is open.
pub async fn serve(machine: Machine) -> Result<()> {
    let signer = Signer { authority: machine.authority()?, machine, turn: Mutex::default() };
    let Some(first) = signer.tokens().await?.into_values().next() else { return output::line("No token is open.") };
    let listener = TcpNet.bind(first.signer).await.map_err(|error| Failure::Local(error.to_string()))?;
    output::line(format!("Machines can join at {} until the last token has expired.", listener.local))?;
    let serving = listener.incoming.for_each_concurrent(MAX_CONNECTIONS, async |accepted| {
        if let Err(error) = async { signer.converse(accepted?).await }.await {
            tracing::debug!(%error, "a connection has ended without a join");
        }
    });
    let expiring = async {
        while !signer.tokens().await?.is_empty() {
            tokio::time::sleep(EXPIRY_CHECK_INTERVAL).await;
        }
        Ok(())
    };
    tokio::select! {
        () = serving => Ok(()),
        outcome = expiring => outcome,
    }
}

impl Signer {
    async fn tokens(&self) -> Result<BTreeMap<String, OpenToken>> {
        let _turn = self.turn.lock().await;
        Ledger::open(&self.machine)?.tokens(now())
    }

    async fn converse(&self, io: BoxIo) -> std::io::Result<()> {
        let peer = io.peer().map(tracing::field::display);
        let opening = async {
            let mut io = self.authority.accept(io).await?;
            let request: JoinRequest = protocol::receive(&mut io).await?;
            std::io::Result::Ok((io, request))
        };
        let (mut io, mut request) = timeout(CONNECT_TIMEOUT, opening).await??;
        request.name = shown(request.name.as_bytes()).chars().take(MAX_NAME_CHARS).collect();
        let answer = self.answer(&request).await.unwrap_or_else(|failure| {
            Answer::Refused(format!("the first host cannot admit this machine: {}", failure.line().unwrap_or_default()))
        });
        match &answer {
            Answer::Refused(cause) => {
                tracing::warn!(target: "pando::audit", name = request.name, peer, "refused: {cause}")
            }
            Answer::Admitted(_) => tracing::info!(target: "pando::audit", name = request.name, peer, "a machine joins"),
            Answer::Passed(_) => {}
        }
        timeout(CONNECT_TIMEOUT, protocol::send(&mut io, &answer)).await?
    }

    async fn answer(&self, request: &JoinRequest) -> Result<Answer> {
        // The clock of the request is compared with this one, so the wait for other joins must not count.
        let arrived = now();
        let _turn = self.turn.lock().await;
        let ledger = Ledger::open(&self.machine)?;
        let digest = digest_of(&hex::decode(&request.secret).unwrap_or_default());
        let Some(mut token) = ledger.tokens(arrived)?.remove(id_of(&digest)).filter(|it| it.digest == digest) else {
            let text =
                "this token has expired or was cancelled: run `pando token create` on the first host for a new one";
            return Ok(Answer::Refused(text.to_owned()));
        };
        let session = Session::of_root(token.mons.clone(), Some(self.machine.admin_credential()));
        let mons = session.mon()?.with_limit(MON_TIMEOUT);
        let map = mons.get_map(Epoch(0)).await?;
        let decision = match admission::decide(&token, request, &map, &ledger.hosts()?, arrived) {
            Ok(decision) => decision,
            Err(cause) => return Ok(Answer::Refused(cause)),
        };
        if request.is_trial {
            return Ok(try_ports(request, &map).await);
        }
        let welcome = match decision {
            Decision::Repeat(welcome) => welcome,
            new => {
                let welcome = self.certify(&token, request, &map, &new)?;
                let address = request.host.as_ref().map(|host| host.address);
                if let Some(address) = address {
                    ledger.add_to_host(&request.name, address, &welcome)?;
                }
                let keys = request.keys.clone();
                token.joins.push(Join { name: request.name.clone(), address, keys, welcome: welcome.clone() });
                ledger.save_token(&token)?;
                welcome
            }
        };
        // These steps can be repeated, so they follow the entry in the ledger.
        if request.host.is_some() {
            let admin = mons.admin();
            admin.add_user(mon::User { is_viewer: true, ..mon::User::client(VIEWER) }).await?;
            if let Some(id) = welcome.mon {
                admin.add_mon(id, &welcome.mons[&id]).await?;
            }
            let map = mons.get_map(Epoch(0)).await?;
            self.machine.update_mons(map.mons.values().map(|mon| mon.address.clone()).collect())?;
        }
        Ok(Answer::Admitted(welcome))
    }

    fn certify(
        &self,
        token: &OpenToken,
        request: &JoinRequest,
        map: &ClusterMap,
        decision: &Decision,
    ) -> Result<Welcome> {
        let mut welcome = Welcome {
            cluster_id: hex_id(&map.cluster_id),
            mons: map.mons.iter().map(|(id, mon)| (*id, mon.address.clone())).collect(),
            dir: token.client.as_ref().map(|grant| grant.dir.clone()),
            ..Welcome::default()
        };
        if let (Decision::Host(Some(id)), Some(host)) = (decision, &request.host) {
            welcome.mon = Some(*id);
            welcome.mons.insert(*id, SocketAddr::new(host.address, MON_PORT).to_string());
        }
        let names = match &token.client {
            Some(grant) => vec![(Holder::Client, grant.user.clone())],
            // A mon that has run keeps its credential. Otherwise any token could get a vote by naming that mon's host.
            None => {
                let new_mon = welcome.mon.filter(|id| map.mons.get(id).is_none_or(|mon| mon.raft_id == 0));
                identities_of_host(&request.name, new_mon)
            }
        };
        with_certificates(&self.authority, welcome, names, &request.keys)
    }
}

/// Returns the names in the credentials of a host.
pub fn identities_of_host(name: &str, mon: Option<u64>) -> Vec<(Holder, String)> {
    let always = [
        (Holder::Osd, format!("osd.{name}")),
        (Holder::Ranks, format!("mds.{name}")),
        (Holder::Viewer, VIEWER.to_owned()),
    ];
    always.into_iter().chain(mon.map(|id| (Holder::Mon, format!("mon.{id}")))).collect()
}

/// Signs the public keys that these names need.
pub fn with_certificates(
    authority: &Authority,
    mut welcome: Welcome,
    names: Vec<(Holder, String)>,
    keys: &BTreeMap<Holder, String>,
) -> Result<Welcome> {
    welcome.authority = hex::encode(authority.fingerprint());
    for (holder, name) in names {
        let key = keys.get(&holder).and_then(|key| hex::decode(key).ok());
        let key = key.ok_or_else(|| Failure::Usage(format!("the request has no key for {name}")))?;
        let (identity, pem) = authority.certify(&name, &key, DEFAULT_LIFETIME)?;
        welcome.certificates.insert(holder, Certified { name, serial: identity.serial, pem });
    }
    Ok(welcome)
}

/// Tries the ports of a joining host, and names the daemons that the machine has to try.
async fn try_ports(request: &JoinRequest, map: &ClusterMap) -> Answer {
    let own = request.host.iter().flat_map(|host| host.ports.iter().map(|port| SocketAddr::new(host.address, *port)));
    if let Some((address, error)) =
        protocol::find_unreachable(own.take(MAX_PORTS).map(|it| it.to_string()).collect()).await
    {
        return Answer::Refused(format!(
            "the first host cannot reach this machine at {address} ({error}): let the cluster's machines reach all TCP \
             ports of each host, or choose another --address"
        ));
    }
    // The mons of a host that is down would refuse each join, so a host needs a running OSD to be tried.
    let mut addresses = Vec::new();
    for host in map.hosts().into_values() {
        if let Some(osd) = host.osds.iter().map(|id| &map.osds[id]).find(|osd| osd.up) {
            addresses.push(osd.address.clone());
            let mons = host.mons.iter().map(|id| &map.mons[id]).filter(|mon| mon.raft_id != 0);
            addresses.extend(mons.map(|mon| mon.address.clone()));
        }
    }
    // A daemon that the first host cannot reach either has stopped, which is no fault of the new machine.
    let probe =
        async |address: String| protocol::find_unreachable(vec![address.clone()]).await.is_none().then_some(address);
    Answer::Passed(
        futures_util::future::join_all(addresses.into_iter().map(probe)).await.into_iter().flatten().collect(),
    )
}
