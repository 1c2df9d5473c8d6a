//! Scripted tests: a few clients follow scripts on a cluster of several ranks, and inject faults at exact moments.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use pando_client::Client;
use pando_proto::{Error, Rank, Reason, SubtreeId};
use pando_rpc::{Env, Shutdown};

use crate::admin;
use crate::cluster::{Cluster, MONS, OSDS, REPLICAS, connect, host_names, mons};
use crate::faults::{self, Fault, Hosts};
use crate::isolation::on_a_fresh_thread;
use crate::machine::Machine;
use crate::shared_state::SharedState;
use crate::verify::{count_objects, count_purges, verify_records};

/// Maximum virtual time of a scripted test.
const TIME_LIMIT: Duration = Duration::from_secs(300);
/// How long each host runs before the next one does.
const TICK: Duration = Duration::from_millis(1);
/// Maximum latency of a message. It is short, so that a script can decide the order of messages.
const LATENCY: Duration = Duration::from_millis(3);
/// Deadline of a call.
const CALL_DEADLINE: Duration = Duration::from_secs(60);
/// Time between two checks of a condition.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Number of ranks.
const RANKS: u32 = 3;

/// Fault of a host at one of its writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteFault {
    /// The host loses its power.
    Crash,
    /// The host stands still for a while, as after SIGSTOP.
    Freeze,
}

/// The host on which a script runs, with access to the cluster and to the other scripts.
#[derive(Clone)]
pub struct ScriptHost {
    shared: Arc<SharedState>,
    env: Env,
}

/// Name of a host, and the script that runs on it.
pub type Script = (&'static str, Box<dyn FnOnce(ScriptHost) -> LocalBoxFuture<'static, Result<(), String>> + Send>);

/// Creates a script for a host.
pub fn script<F>(host: &'static str, script: impl FnOnce(ScriptHost) -> F + Send + 'static) -> Script
where
    F: Future<Output = Result<(), String>> + 'static,
{
    (host, Box::new(|host| Box::pin(script(host))))
}

/// Runs scripts on one cluster until all have ended.
///
/// # Errors
/// The first error of a script.
pub fn run_scripts(seed: u64, scripts: Vec<Script>) -> Result<(), String> {
    run_scripts_within(TIME_LIMIT, seed, scripts)
}

/// Runs scripts on a cluster whose pools have this number of replicas.
///
/// # Errors
/// As [`run_scripts`].
pub fn run_scripts_with_replicas(replicas: u32, seed: u64, scripts: Vec<Script>) -> Result<(), String> {
    Setup { replicas, ..Setup::default() }.run(seed, scripts)
}

/// Runs scripts with another limit of virtual time.
///
/// # Errors
/// As [`run_scripts`].
pub fn run_scripts_within(limit: Duration, seed: u64, scripts: Vec<Script>) -> Result<(), String> {
    Setup { limit, ..Setup::default() }.run(seed, scripts)
}

/// Parameters of a scripted test.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// Maximum virtual time.
    pub limit: Duration,
    /// Time for which each host runs before the next one does. Long waits cost less with a longer tick.
    pub tick: Duration,
    /// Number of replicas in both pools.
    pub replicas: u32,
    /// Number of mons. A test that injects no fault into a mon is faster with a single one.
    pub mons: u64,
    /// Further hosts without a script, for [`ScriptHost::machine`].
    pub idle_hosts: &'static [&'static str],
}

impl Default for Setup {
    fn default() -> Self {
        Self { limit: TIME_LIMIT, tick: TICK, replicas: REPLICAS, mons: MONS, idle_hosts: &[] }
    }
}

impl Setup {
    /// Runs scripts on one cluster until all have ended.
    ///
    /// # Errors
    /// As [`run_scripts`].
    pub fn run(self, seed: u64, scripts: Vec<Script>) -> Result<(), String> {
        let Self { limit, tick, replicas, mons, idle_hosts } = self;
        on_a_fresh_thread(format!("play-{seed}"), move || {
            let hosts = Hosts { mons, osds: OSDS, ranks: RANKS, clients: 0 };
            let others: Vec<&str> = scripts.iter().map(|(host, _)| *host).chain(idle_hosts.iter().copied()).collect();
            let mut shared = SharedState::new(seed, mons, OSDS, &host_names(&hosts, &others), 1, 0);
            shared.replicas = replicas;
            let mut cluster = Cluster::new(seed, limit, tick, LATENCY, hosts, shared);
            idle_hosts.iter().for_each(|host| cluster.idle_host(host));
            for (name, script) in scripts {
                let shared = Arc::clone(&cluster.shared);
                cluster.client(name, move |env| async move {
                    script(ScriptHost { shared, env }).await.map_err(|error| format!("{name}: {error}"))?;
                    Ok(())
                });
            }
            cluster.drive()
        })
    }
}

fn text(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl ScriptHost {
    /// Connects a client on this host. Waits until all ranks are up and all mons vote, and switches the balancer off.
    ///
    /// # Errors
    /// The cluster does not start.
    pub async fn connect(&self) -> Result<Client, String> {
        let client = connect(&self.env, CALL_DEADLINE).await?;
        self.until("all ranks are up", || client.map().ranks.values().filter(|rank| rank.up).count() == RANKS as usize)
            .await?;
        if let Some(mon) = client.mon() {
            while mon.admin().status().await.map_err(text)?.voting_mons.len() < mons().len() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            mon.admin().set_setting("balancer_mode", "0").await.map_err(text)?;
        }
        Ok(client)
    }

    /// Network and clocks of this host.
    pub fn env(&self) -> Env {
        Env { shutdown: Shutdown::default(), ..self.env.clone() }
    }

    /// Returns the present process of a daemon or of an idle host.
    pub fn machine(&self, host: &str) -> Machine {
        self.shared.machine(host)
    }

    /// Injects a fault now.
    pub async fn inject(&self, fault: Fault) {
        self.shared.schedule_fault(Duration::ZERO, (fault, None));
        // The next step of the simulation begins with the fault.
        tokio::time::sleep(Duration::from_millis(2)).await;
    }

    /// Cuts the power of all daemons at one moment, and erases the disks of all mons. The first mon recovers the cluster
    /// when it starts again (R58).
    pub async fn lose_all_mons(&self) {
        for host in host_names(&Hosts { mons: MONS, osds: OSDS, ranks: RANKS, clients: 0 }, &[]) {
            self.shared.schedule_fault(Duration::ZERO, (Fault::Crash(host), None));
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
        for disk in &self.shared.mon_disks {
            disk.wipe();
        }
        self.shared.needs_recovery.store(true, std::sync::atomic::Ordering::Relaxed);
    }

    /// Makes a host fail just before its write number `writes`, counted from now. The fault lasts for `length`.
    pub fn set_write_fault(&self, host: &str, writes: u64, harm: WriteFault, length: Duration) {
        let window = match harm {
            WriteFault::Crash => faults::crash(host.to_owned(), length),
            WriteFault::Freeze => faults::freeze(host.to_owned(), length),
        };
        self.shared.set_write_fault(host, writes, window);
    }

    /// Cancels the fault of [`set_write_fault`](Self::set_write_fault). Returns true if it has happened already.
    pub fn cancel_write_fault(&self) -> bool {
        self.shared.cancel_write_fault()
    }

    /// Waits until a condition holds. `what` names the condition.
    ///
    /// # Errors
    /// The condition does not hold within a minute.
    pub async fn until(&self, what: &str, mut is_so: impl FnMut() -> bool) -> Result<(), String> {
        for _ in 0..6000 {
            if is_so() {
                return Ok(());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        Err(format!("it never came to pass that {what}"))
    }

    /// Checks that the records and objects on the OSDs form one tree, and that nothing is left over (I6, I7).
    ///
    /// # Errors
    /// The first problem.
    pub async fn verify(&self, client: &Client) -> Result<(), String> {
        verify_records(client, &self.shared).await
    }

    /// Waits until removed snapshots and clones have left nothing, and then verifies the pools.
    ///
    /// # Errors
    /// Something is left after five minutes.
    pub async fn until_nothing_is_kept(&self, client: &Client) -> Result<(), String> {
        crate::verify::until_nothing_is_kept(client, &self.shared).await
    }

    /// Returns the number of purge records on the OSDs.
    ///
    /// # Errors
    /// The records cannot be read.
    pub fn count_purges(&self, client: &Client) -> Result<usize, String> {
        count_purges(&self.shared, &client.map())
    }

    /// Returns the number of objects with data on the OSDs.
    ///
    /// # Errors
    /// The objects cannot be listed.
    pub fn count_objects(&self, client: &Client) -> Result<usize, String> {
        count_objects(&self.shared, &client.map())
    }

    /// Sends a signal to the other scripts.
    pub fn signal(&self, word: &str) {
        self.shared.signal(word);
    }

    /// True if a script has sent this signal.
    pub fn has_signal(&self, word: &str) -> bool {
        self.shared.has_signal(word)
    }

    /// Waits until a script has sent this signal.
    pub async fn wait_for_signal(&self, word: &str) {
        self.shared.wait_for_signal(word).await;
    }

    /// Makes a directory a subtree, and moves it to a rank.
    ///
    /// # Errors
    /// The cluster refuses, also after retries.
    pub async fn split_to(&self, client: &Client, path: &str, to: u32) -> Result<SubtreeId, String> {
        let subtree = self.split(client, path).await?;
        self.move_to(client, subtree, to).await?;
        Ok(subtree)
    }

    /// Makes a directory a subtree, if it is not one already.
    ///
    /// # Errors
    /// The cluster refuses, also after retries.
    pub async fn split(&self, client: &Client, path: &str) -> Result<SubtreeId, String> {
        let begun = tokio::time::Instant::now();
        let subtree = loop {
            match admin::split(client, &self.env.net, path).await {
                Ok(subtree) => break subtree,
                Err(error) if is_temporary(&error) && begun.elapsed() < CALL_DEADLINE => {
                    tokio::time::sleep(POLL_INTERVAL).await
                }
                Err(error) => match self.subtree_of(client, path).await {
                    // The split succeeded, and the answer was lost.
                    Some(subtree) => break subtree,
                    None => return Err(format!("split {path}: {error}")),
                },
            }
        };
        self.until("the client knows the new subtree", || client.map().subtrees.contains_key(&subtree)).await?;
        Ok(subtree)
    }

    /// The subtree whose root is at a path.
    pub async fn subtree_of(&self, client: &Client, path: &str) -> Option<SubtreeId> {
        let ino = client.metadata(path).await.ok()?.ino();
        client.map().subtrees.iter().find(|(_, subtree)| subtree.root.0 == ino).map(|(id, _)| *id)
    }

    /// Merges a subtree into its parent. Moves it to the owner of the parent before, if necessary.
    ///
    /// # Errors
    /// The cluster refuses, also after retries.
    pub async fn merge(&self, client: &Client, subtree: SubtreeId) -> Result<(), String> {
        let begun = tokio::time::Instant::now();
        loop {
            match admin::merge(client, &self.env.net, subtree).await {
                Ok(()) => return Ok(()),
                // The merge succeeded, and the answer was lost.
                Err(_) if !client.map().subtrees.contains_key(&subtree) => return Ok(()),
                Err(error) if is_temporary(&error) && begun.elapsed() < CALL_DEADLINE => {
                    // The two may have different owners now. The next attempt shows whether this move has succeeded.
                    let parent = client.map().subtrees.get(&subtree).and_then(|found| found.parent);
                    let owner = parent.and_then(|parent| client.map().owner(parent).map(|(rank, _)| rank));
                    if let (Some(mon), Some(owner)) = (client.mon(), owner) {
                        let _ = mon.admin().move_subtree(subtree, owner, true).await;
                    }
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                Err(error) => return Err(format!("merge {subtree}: {error}")),
            }
        }
    }

    /// Moves a subtree, and waits until the move has ended.
    ///
    /// # Errors
    /// The cluster refuses, also after retries.
    pub async fn move_to(&self, client: &Client, subtree: SubtreeId, to: u32) -> Result<(), String> {
        let begun = tokio::time::Instant::now();
        loop {
            if client.map().subtrees.get(&subtree).is_some_and(|found| found.owner == Rank(to)) {
                return Ok(());
            }
            let mon = client.mon().ok_or("no mon")?;
            match mon.admin().move_subtree(subtree, Rank(to), true).await {
                Ok(_) if begun.elapsed() < CALL_DEADLINE => {}
                Ok(_) => return Err(format!("move {subtree}: it never comes to {}", Rank(to))),
                // Every error is temporary here, because a rank that is down starts again.
                Err(_) if begun.elapsed() < CALL_DEADLINE => {}
                Err(error) => return Err(format!("move {subtree}: {error}")),
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn is_temporary(error: &Error) -> bool {
    matches!(
        error.reason,
        Reason::InUse | Reason::NotOwner | Reason::Unavailable | Reason::StaleEpoch | Reason::Timeout
    )
}
