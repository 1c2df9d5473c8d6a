//! The reads for the plan of a repair, and the requests that carry it out (R114). `pando_mds_core::repair` decides.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use pando_cluster_map::{ClusterMap, PgState, placement};
use pando_mds_core::check::Finding;
use pando_mds_core::repair::{self, Damage, FoundObject, KnownRecords, Loss, Plan, PlannedStep, SubtreeRoot, Way};
use pando_proto::generation::{MAX_VINTAGE, original_of_copy, with_vintage};
use pando_proto::ids::ROOT_SUBTREE;
use pando_proto::mds::repair_request::Step;
use pando_proto::mds::subtree_service_client::SubtreeServiceClient;
use pando_proto::mds::{RepairRequest, RepairResponse};
use pando_proto::{Epoch, Error, Ino, Reason, Result, SubtreeId};
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::recheck::find_object;
use crate::records::scan_all;
use crate::{PARALLEL_READS, PARALLEL_SHARDS, Pools};

/// Steps that are under way at the same time, if their order does not matter.
const PARALLEL_STEPS: usize = 32;
/// Time between two attempts of a step.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Refuses a repair while records or objects may only seem to be lost.
pub fn check_repairable(map: &ClusterMap) -> Result<()> {
    let away = placement::used_pgs(map).filter(|(id, _)| map.pg_state(*id) == PgState::Down).count();
    let text = if away > 0 {
        format!(
            "{away} placement groups are unavailable, and their files may return: start the OSDs that `pando status` \
             names, or give them up with `pando osd lost`"
        )
    } else if map.subtrees.keys().any(|id| map.owner(*id).is_none()) {
        "a repair needs a running rank for each subtree: start the pando-mds that `pando status` names".to_owned()
    } else {
        return Ok(());
    };
    Err(Error::new(Reason::InUse, text))
}

/// Plans the repair of the damage.
pub(crate) async fn plan(
    pools: &Pools,
    findings: Vec<Finding>,
    losses: Vec<(Loss, Option<Way>)>,
    loss_number: u64,
) -> Result<Plan> {
    let objects = leaked_objects(pools, &findings).await?;
    let map = pools.map.current();
    let root_of = |subtree: &pando_cluster_map::Subtree| {
        let parent_root = map.subtrees.get(&subtree.parent?)?.root;
        let root = SubtreeRoot { dir: subtree.parent_dir?, name: Bytes::from(subtree.name.clone()), parent_root };
        Some((subtree.root, root))
    };
    let damage = Damage {
        findings,
        losses,
        objects,
        roots: map.subtrees.values().filter_map(root_of).collect(),
        object_size: map.object_size(),
        has_versions: map.snapshots.is_some(),
        loss_number,
    };
    let mut known = KnownRecords::default();
    loop {
        if let Some(plan) = repair::plan(&damage, &mut known) {
            return Ok(plan);
        }
        let read = async |wanted: repair::Wanted| {
            let (shard, range) = wanted.range();
            Ok::<_, Error>((wanted, scan_all(&pools.records, shard, range).await?))
        };
        let mut reads = stream::iter(known.take_wanted()).map(read).buffer_unordered(PARALLEL_SHARDS);
        while let Some((wanted, records)) = reads.try_next().await? {
            known.insert(wanted, records);
        }
    }
}

async fn leaked_objects(pools: &Pools, findings: &[Finding]) -> Result<BTreeMap<Ino, Vec<FoundObject>>> {
    let describe = async |finding: &Finding| {
        let Finding::LeakedObject(ino, index) = *finding else { return Ok::<_, Error>(None) };
        let Some((pool, stat)) = find_object(pools, ino, index).await? else { return Ok(None) };
        let found = FoundObject { pool: pool.0, index, size: stat.size, generation: stat.generation, is_copy: false };
        Ok(Some(match original_of_copy(ino, index) {
            None => (ino, found),
            Some((ino, original)) => {
                let generation = with_vintage(stat.generation, index as u32 & MAX_VINTAGE);
                (ino, FoundObject { index: original, generation, is_copy: true, ..found })
            }
        }))
    };
    let mut objects = BTreeMap::<Ino, Vec<FoundObject>>::new();
    let mut described = stream::iter(findings).map(describe).buffered(PARALLEL_READS);
    while let Some(next) = described.try_next().await? {
        if let Some((ino, object)) = next {
            objects.entry(ino).or_default().push(object);
        }
    }
    Ok(objects)
}

/// The result of the steps of a plan.
#[derive(Default)]
pub struct Applied<'p> {
    /// The number of steps that have changed records.
    pub count: usize,
    /// The steps that a rank has refused.
    pub failures: Vec<(&'p PlannedStep, Error)>,
}

/// Sends the steps of a plan to the ranks, which first wait for the map of this epoch.
///
/// Errors: a rank does not answer, or a placement group has gone away.
pub async fn apply<'p>(pools: &Pools, plan: &'p Plan, map_epoch: Epoch) -> Result<Applied<'p>> {
    let ranks = Ranks { pools, map_epoch, channels: RefCell::default(), last_subtree: Cell::new(ROOT_SUBTREE) };
    let mut applied = Applied::default();
    let mut failed = BTreeSet::new();
    // A directory needs the one above it. All other neighbours of one kind are independent.
    let is_independent =
        |one: &PlannedStep, next: &PlannedStep| one.effect == next.effect && !matches!(one.step, Step::RestoreInode(_));
    for group in plan.steps.chunk_by(is_independent) {
        check_repairable(&pools.map.current())?;
        let due: Vec<&PlannedStep> = group.iter().filter(|step| !failed.contains(&step.ino)).collect();
        let send = async |step: &'p PlannedStep| (step, ranks.send(&step.step).await);
        let mut results = stream::iter(due).map(send).buffered(PARALLEL_STEPS);
        while let Some((step, result)) = results.next().await {
            match result {
                Ok(is_applied) => applied.count += usize::from(is_applied),
                Err(error) if error.reason == Reason::Timeout => return Err(error),
                Err(error) => {
                    failed.insert(step.ino);
                    applied.failures.push((step, error));
                }
            }
        }
    }
    Ok(applied)
}

/// Connections to the ranks.
struct Ranks<'a> {
    pools: &'a Pools,
    map_epoch: Epoch,
    channels: RefCell<HashMap<String, Channel>>,
    /// The subtree that has made the last step, and probably makes the next one.
    last_subtree: Cell<SubtreeId>,
}

impl Ranks<'_> {
    /// Finds the subtree for a step. Returns true if the step has changed records.
    async fn send(&self, step: &Step) -> Result<bool> {
        let deadline = Instant::now() + self.pools.timeout;
        let mut subtree = self.last_subtree.get();
        let mut cause = "no answer".to_owned();
        while let Ok(answer) = tokio::time::timeout_at(deadline, self.ask(subtree, step)).await {
            match answer {
                Ok(RepairResponse { is_applied, elsewhere: 0 }) => {
                    self.last_subtree.set(subtree);
                    return Ok(is_applied);
                }
                Ok(RepairResponse { elsewhere, .. }) if elsewhere != subtree.0 => subtree = SubtreeId(elsewhere),
                Ok(_) => tokio::time::sleep(RETRY_PAUSE).await,
                Err(error) if error.is_retryable() || error.reason == Reason::NotOwner => {
                    cause = error.message;
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                Err(error) => return Err(error),
            }
            if Instant::now() >= deadline {
                break;
            }
        }
        let message = format!("{subtree} cannot carry out a step of the repair ({cause}): run it again");
        Err(Error::new(Reason::Timeout, message))
    }

    async fn ask(&self, subtree: SubtreeId, step: &Step) -> Result<RepairResponse> {
        let map = self.pools.map.current();
        // Each subtree finds the owner, so any one replaces a subtree that was merged.
        let subtree = if map.subtrees.contains_key(&subtree) { subtree } else { ROOT_SUBTREE };
        let (_, address) = map.owner(subtree).ok_or_else(|| Error::new(Reason::Unavailable, "its rank is down"))?;
        let known = self.channels.borrow().get(address).cloned();
        let channel = match known {
            Some(channel) => channel,
            None => pando_rpc::channel(&self.pools.net, address)?,
        };
        self.channels.borrow_mut().insert(address.to_owned(), channel.clone());
        let map_epoch = self.map_epoch.max(map.epoch).0;
        let request = RepairRequest { subtree: subtree.0, map_epoch, step: Some(step.clone()) };
        Ok(SubtreeServiceClient::new(channel).repair(request).await?.into_inner())
    }
}
