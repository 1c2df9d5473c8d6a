//! `pando up`: a whole cluster in this process. Once it is ready, it prints one line of JSON: `data` (a directory, or
//! null if all data is temporary), `mons`, `mds`, `osds` (addresses), `console` (a URL without a ticket, or null), `s3`
//! (the line of `pando s3 serve`, or null), and `credential` (an administrator's file, or null if the cluster is not
//! secured).

mod demo;
mod ranks;

use std::collections::BTreeSet;
use std::io::IsTerminal as _;
use std::path::Path;
use std::time::Duration;

use pando_cluster_map::Store;
use pando_fuse::MountOptions;
use pando_local_cluster::{Access, EngineKind, LocalCluster, Options};
use pando_proto::mon::OpenConsoleResponse;
use pando_proto::{Error, Reason};
use serde_json::json;

use crate::args::{Engine, UpArgs};
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::output;
use crate::session::Session;
use crate::verbs::pool::parse_store;
use crate::verbs::{console, mount, s3};

/// Time between two checks whether a daemon has ended by itself.
const LOOK_EVERY: Duration = Duration::from_secs(2);

pub async fn run(args: UpArgs, json: bool) -> Result<()> {
    let mut interrupts = Interrupts::watch()?;
    let options = options(&args)?;
    if args.s3.is_some() && !cfg!(feature = "s3") {
        return Err(Failure::without_gateway());
    }
    // A new data directory would stay bound to a bucket that this process cannot use.
    for store in [&options.metadata_store, &options.data_store] {
        if let Some(Store::Bucket(url)) = store {
            pando_osd::bucket::check_environment(url).map_err(|error| cannot_start(&error))?;
        }
    }
    let mut access = Access::default();
    access.is_secured = args.secure;
    access.is_network_trusted = args.trusted_network;
    access.console = args.console().map_err(Failure::Usage)?;
    let starting = start(&args, options, access);
    let cluster = tokio::select! {
        started = starting => started.map_err(|error| cannot_start(&error))?,
        _ = interrupts.next() => return Ok(()),
    };
    let mut outcome = Ok(());
    let mut mounted = None;
    if let Some(dir) = &args.mount {
        let mons = cluster.mon_addresses().join(",");
        let options = MountOptions { credential: cluster.credential(), ..MountOptions::default() };
        match mount::start(&mons, Path::new("/"), dir, &options).await {
            Ok(mount) => mounted = Some(mount),
            Err(failure) => outcome = Err(failure),
        }
    }
    let mut gateway = None;
    if let (Ok(()), Some(listen)) = (&outcome, args.s3) {
        let session = Session::of_caller(cluster.mon_addresses(), cluster.credential());
        outcome = s3::Running::beside_cluster(&session, listen, args.trusted_network)
            .await
            .map(|running| gateway = Some(running));
    }
    if outcome.is_ok() {
        let first_mon = Session::of_root(cluster.mon_addresses()[..1].to_vec(), cluster.credential());
        let console = console::find(&first_mon).await.ok();
        outcome = if json {
            json_line(&args, &cluster, console, gateway.as_ref())
        } else {
            announce(&args, &cluster, console, gateway.as_ref()).await
        };
    }
    if outcome.is_ok() {
        tokio::select! {
            _ = interrupts.next() => {}
            () = watch(&cluster) => {}
            ended = demo::run(&cluster), if args.demo => outcome = ended,
        }
    }
    if let Some(gateway) = gateway {
        gateway.stop().await;
    }
    if let (Some(mount), Some(dir)) = (mounted, &args.mount)
        && let Err(error) = mount::unmount(mount, &mut interrupts).await
    {
        pando_rpc::complain!("pando: {}: {error}", dir.display());
    }
    if !json {
        pando_rpc::complain!("pando: stopping; {}", what_stays(&args));
    }
    let stopping = pando_rpc::Shutdown::default();
    stopping.stop();
    pando_rpc::limit_stop_time(stopping).map_err(|error| Failure::local("the timer for the stop", &error))?;
    cluster.shutdown().await;
    outcome
}

async fn start(args: &UpArgs, options: Options, access: Access) -> pando_proto::Result<LocalCluster> {
    let mut cluster = LocalCluster::start_with(options, access).await?;
    if let Err(error) = ranks::start_others(&mut cluster, args).await {
        cluster.shutdown().await;
        return Err(error);
    }
    Ok(cluster)
}

/// Options that contradict the data directory are wrong usage too.
fn cannot_start(error: &Error) -> Failure {
    let text = format!("cannot start: {}", error.message);
    if error.reason == Reason::InvalidRequest { Failure::Usage(text) } else { Failure::Local(text) }
}

fn what_stays(args: &UpArgs) -> String {
    match args.data() {
        Some(data) if args.engine != Engine::Memory => format!("what was acknowledged stays in {}", data.display()),
        _ if args.demo => "the files of the demo are discarded".to_owned(),
        _ => "all files were in memory and are discarded".to_owned(),
    }
}

fn options(args: &UpArgs) -> Result<Options> {
    Ok(Options {
        metadata_store: args.metadata_store.as_deref().map(parse_store).transpose()?,
        data_store: args.data_store.as_deref().map(parse_store).transpose()?,
        data: args.data(),
        mons: args.mons_count,
        osds: args.osds,
        // The number of the others may depend on the map.
        mds: 1,
        replicas: args.replicas(),
        engine: match args.engine {
            Engine::Fjall => EngineKind::Fjall,
            Engine::File => EngineKind::File,
            Engine::Memory => EngineKind::Memory,
        },
        mds_cache_bytes: args.mds_cache_bytes,
        mon_port: args.mon_port,
        inline_limit: args.inline_limit,
        data_pgs: Options::suitable_data_pgs(args.osds, args.replicas()),
        ..Options::default()
    })
}

/// Reports daemons that end by themselves. Never returns.
async fn watch(cluster: &LocalCluster) {
    let mut told = BTreeSet::new();
    loop {
        tokio::time::sleep(LOOK_EVERY).await;
        for daemon in cluster.dead_daemons() {
            let daemon = cluster.name_in_status(&daemon);
            if told.insert(daemon.clone()) {
                pando_rpc::complain!(
                    "pando: {daemon} has exited unexpectedly; its log and `pando status` say why, and restarting \
                     `pando up` starts it again"
                );
            }
        }
    }
}

/// Addresses of the ranks by number.
fn mds(cluster: &LocalCluster) -> Vec<String> {
    cluster.rank_addresses().values().map(ToString::to_string).collect()
}

fn osds(cluster: &LocalCluster) -> Vec<String> {
    cluster.osd_addresses().values().map(ToString::to_string).collect()
}

fn json_line(
    args: &UpArgs,
    cluster: &LocalCluster,
    console: Option<OpenConsoleResponse>,
    gateway: Option<&s3::Running>,
) -> Result<()> {
    output::object(json!({
        "data": args.data().map(|data| output::shown(data.as_os_str().as_encoded_bytes())),
        "mons": cluster.mon_addresses(),
        "mds": mds(cluster),
        "osds": osds(cluster),
        "s3": gateway.map(s3::Running::to_json),
        "console": console.map(|console| console.url),
        "credential": cluster.credential().map(|file| output::shown(file.as_os_str().as_encoded_bytes())),
    }))
}

async fn announce(
    args: &UpArgs,
    cluster: &LocalCluster,
    console: Option<OpenConsoleResponse>,
    gateway: Option<&s3::Running>,
) -> Result<()> {
    let mons = cluster.mon_addresses().join(",");
    let mds = mds(cluster);
    // `pando pool replicas` may have changed the number since the first start.
    let copies = match cluster.admin().get_map(pando_proto::Epoch(0)).await?.replicas().unwrap_or(1) {
        1 => "1 copy".to_owned(),
        more => format!("{more} copies"),
    };
    let (place, next) = match args.data() {
        Some(data) if args.engine != Engine::Memory => {
            (format!("Data in {}", data.display()), "the next start continues with the same data")
        }
        _ if args.demo => ("All files are temporary".to_owned(), "all files are then discarded"),
        _ => ("All files are in memory".to_owned(), "all files are then discarded"),
    };
    // The default address needs no option.
    let flag = if mons == "127.0.0.1:7100" { String::new() } else { format!(" --mons {mons}") };
    let stores = cluster.admin().admin().status().await?.stores.unwrap_or_default();
    output::line(match (Store::of_metadata(&stores), Store::of_data(&stores)) {
        (Store::Osds, Store::Osds) => format!("Pando is up. {place}, {copies} of everything."),
        (metadata, data) => {
            format!(
                "Pando is up. Metadata store {metadata}, data store {data}.\n{place} include the cluster map: keep them."
            )
        }
    })?;
    output::line(format!("  mons  {mons}"))?;
    output::line(format!("  mds   {}", mds.join(" ")))?;
    output::line(format!("  osds  {}", osds(cluster).join(" ")))?;
    // The command is named as the user has called it, because `cargo run` does not add it to PATH.
    let pando = std::env::args().next().unwrap_or_else(|| "pando".to_owned());
    if let Some(dir) = &args.mount {
        output::line(format!("Its files are in {} too.", dir.display()))?;
    }
    if let Some(console) = console {
        // A ticket must not get into a log.
        if console.ticket.is_empty() || std::io::stdout().is_terminal() {
            output::line(format!("The console is at {}", console::url(&console)))?;
        } else {
            output::line(format!("The console is at {}; `{pando}{flag} console` prints a ticket.", console.url))?;
        }
        if !console.ticket.is_empty() && args.http.http_cert.is_none() {
            output::line("Browsers warn of its certificate, unless --http-cert names one that they trust.")?;
        }
        if mds.len() == 1 {
            output::line(format!("To watch subtrees move between ranks there, start `{pando} up --demo` instead."))?;
        }
    }
    gateway.map_or(Ok(()), s3::Running::announce)?;
    if cfg!(debug_assertions) {
        output::line("This build is not optimized. For measurements, use `cargo run --release`.")?;
    }
    output::line("In another terminal:")?;
    let mut transport = "-plaintext".to_owned();
    if let Some(file) = cluster.credential() {
        output::line(format!("  export PANDO_CREDENTIAL='{}'", file.display()))?;
        let file = "\"$PANDO_CREDENTIAL\"";
        transport = format!("-cacert {file} -cert {file} -key {file} -authority {}", pando_rpc::tls::DAEMON_DNS_NAME);
    }
    output::line(format!("  echo hello | {pando}{flag} put - /hello"))?;
    output::line(format!("  {pando}{flag} ls -l /"))?;
    output::line(format!("  {pando}{flag} cat /hello"))?;
    if args.mount.is_none() {
        output::line(format!("  mkdir mnt && {pando}{flag} mount --background / mnt"))?;
    }
    output::line(format!("  {pando}{flag} status"))?;
    output::line(format!("  {pando}{flag} top"))?;
    if let Some(rank) = mds.first() {
        output::line(format!("  grpcurl {transport} {rank} list"))?;
    }
    output::line(format!("Ctrl-C stops it; {next}."))
}
