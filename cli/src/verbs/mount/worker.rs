//! The process that serves a mount, by the orders of its supervisor (R140).

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};
use std::path::PathBuf;

use pando_fuse::supervisor::{Order, PANIC_CODE, Report, VERSION, check_version};
use pando_fuse::{Handshake, KeptMount, Link, Mount, MountError, MountOptions, TakeOver};
use pando_rpc::procfs;
use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

use crate::args::MountArgs;
use crate::failure::{Failure, Result};
use crate::interrupts::Interrupts;
use crate::session::Session;

/// The arguments of a mount, with the options that its supervisor has sent.
struct Wanted {
    args: MountArgs,
    mons: String,
    source: PathBuf,
    options: MountOptions,
}

impl Wanted {
    fn new(session: &Session, args: &MountArgs, options: Vec<String>) -> Result<Self, String> {
        let args = MountArgs { options, ..args.clone() };
        let (mons, source) = super::mons_and_path(session, &args)?;
        let mut options = args.mount_options()?;
        options.credential = options.credential.or_else(|| session.credential.clone());
        // The helper of mount(8) sets this flag. libmount finds the options `_netdev` and `x-*` of a mount only under the
        // source that was typed, and systemd orders the unmount by them.
        if args.if_not_mounted {
            options.shown_source = args.source.to_str().map(str::to_owned);
        }
        Ok(Self { args, mons, source, options })
    }
}

fn without_supervisor(error: io::Error) -> Failure {
    Failure::local("the supervisor of the mount", &error)
}

pub async fn run(session: &Session, args: MountArgs) -> Result<()> {
    let link = Link::of_standard_input().map_err(without_supervisor)?;
    // If the supervisor has died before this call, the first message fails.
    let _ = rustix::process::set_parent_process_death_signal(Some(Signal::KILL));
    let _ = rustix::thread::set_name(c"pando-worker");
    keep_records_out_of_core_dumps();
    // The signals of a terminal reach the supervisor too, and it decides.
    let _ignored = Interrupts::watch()?;
    let stat = std::fs::File::open(procfs::path("self", "stat"));
    let files = Vec::from_iter(stat.iter().map(|file| file.as_fd()));
    link.send(&Report::Started { version: VERSION.to_owned() }, &files).await.map_err(without_supervisor)?;

    let first = link.receive().await.map_err(without_supervisor)?;
    let is_new = matches!(first.0, Order::Mount { .. });
    let (mount, args) = match first {
        (Order::Mount { options }, _) => {
            let wanted = Wanted::new(session, &args, options).map_err(Failure::Usage)?;
            (mount(&link, &wanted).await?, wanted.args)
        }
        first => match succeed(session, &args, &link, first).await {
            Ok(continued) => continued,
            Err(reason) => exit_with(&link, Report::Refused(reason), 1).await,
        },
    };
    // Unwinding would drop the crash records of a state that nobody can trust. The next worker continues from them instead.
    let log_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        log_panic(panic);
        std::process::exit(PANIC_CODE);
    }));
    // A quick unmount may have ended the mount already. A supervisor that closed a second copy would lose its claim.
    let (kept, device) = mount.keep().ok().filter(|_| is_new).unzip();
    let files = Vec::from_iter(kept.iter().flat_map(KeptMount::files));
    link.send(&Report::Serving { device: device.unwrap_or_default() }, &files).await.map_err(without_supervisor)?;
    drop(kept);
    let ended = serve(mount, &link).await;
    ended.map_err(|error| super::final_failure(&args, &args.dir, &error))
}

/// A core dump would fill the holes of the crash records. That takes seconds, and a GiB of memory until the mount ends.
fn keep_records_out_of_core_dumps() {
    const FILTER: &str = "coredump_filter";
    /// core(5): the bit for shared memory without a name.
    const SHARED_MEMORY: u32 = 2;
    if let Ok(filter) = u32::from_str_radix(procfs::read("self", FILTER).unwrap_or_default().trim(), 16) {
        let _ = std::fs::write(procfs::path("self", FILTER), (filter & !SHARED_MEMORY).to_string());
    }
}

/// Ends the process at once, so that no task closes the session.
async fn exit_with(link: &Link, report: Report, code: i32) -> ! {
    let _ = link.send(&report, &[]).await;
    std::process::exit(code)
}

async fn mount(link: &Link, Wanted { args, mons, source, options }: &Wanted) -> Result<Mount> {
    let log_file = super::open_log_file(args)?;
    let mount = tokio::select! {
        mount = Mount::start_lasting(mons, source, &args.dir, options) => mount.map_err(|error| super::start_failure(error, source))?,
        // The supervisor says that a signal has ended the start.
        _ = link.receive::<Order>() => return Err(Failure::Printed(1)),
    };
    super::switch_log(args, log_file)?;
    if args.background {
        super::leave_terminal()?;
    }
    // A mount in the background has its log only from here on.
    if let Some(problem) = mount.guard_problem() {
        tracing::warn!(dir = ?args.dir, "{problem}");
    }
    Ok(mount)
}

/// Continues the mount of an earlier worker, after a rehearsal if that one still serves.
async fn succeed(
    session: &Session,
    args: &MountArgs,
    link: &Link,
    mut received: (Order, Vec<OwnedFd>),
) -> Result<(Mount, MountArgs), String> {
    let text = |error: io::Error| error.to_string();
    let handshake = Handshake::prepare().map_err(text)?;
    loop {
        match (received.0, KeptMount::from_files(received.1)) {
            (Order::Rehearse { options, before, version }, Some(kept)) => {
                check_version(VERSION, &version)?;
                kept.check().map_err(text)?;
                rehearse(&Wanted::new(session, args, options)?, &Wanted::new(session, args, before)?).await?;
                link.send(&Report::Rehearsed, &[]).await.map_err(text)?;
            }
            (Order::TakeOver { options, accepts_loss, fails_repeats }, Some(kept)) => {
                let Wanted { args, mons, source, options } = Wanted::new(session, args, options)?;
                // The standard error is the file for the log already.
                let _ = super::switch_log(&args, None);
                let earlier = TakeOver { kept, handshake, accepts_loss, fails_repeats };
                let mount = Mount::take_over(&mons, &source, &args.dir, &options, earlier).await;
                return Ok((mount.map_err(|error| error.to_string())?, args));
            }
            (other, _) => {
                return Err(format!("the supervisor uses another hand-over protocol ({other:?}): mount again"));
            }
        }
        received = link.receive().await.map_err(text)?;
    }
}

async fn rehearse(wanted: &Wanted, before: &Wanted) -> Result<(), String> {
    wanted.args.check_update_of(&before.args)?;
    let outcome =
        Mount::rehearse(&wanted.mons, &wanted.source, &wanted.args.dir, &wanted.options, &before.options).await;
    outcome.map_err(|error| match error {
        MountError::Cluster(error) => {
            format!("the new program cannot use the cluster ({error}): see `pando status`, and try again")
        }
        other => crate::args::as_mount_options(&other.to_string()),
    })
}

/// Waits for an order. The link of a killed supervisor ends before its death signal comes. That must not cause an unmount,
/// because another supervisor may continue the mount (R142).
async fn next_order(link: &Link) -> Order {
    match link.receive().await {
        Ok((order, _)) => order,
        Err(_) => std::process::exit(PANIC_CODE),
    }
}

async fn serve(mut mount: Mount, link: &Link) -> io::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    loop {
        tokio::select! {
            ended = mount.ended() => return ended,
            // The supervisor replaces a worker that has parked. If it has got the signal too, its order follows in a moment.
            _ = terminate.recv() => {}
            order = next_order(link) => if !matches!(order, Order::Park) { break },
        }
        let stopping = async { while let Order::Park = next_order(link).await {} };
        let parking = mount.park();
        let parked = tokio::select! {
            ended = mount.ended() => return ended,
            () = stopping => break,
            parked = parking => parked,
        };
        match parked {
            Ok(()) => exit_with(link, Report::Parked, 0).await,
            Err(reason) => drop(link.send(&Report::Refused(reason), &[]).await),
        }
    }
    let giving_up = async {
        while let Order::Park = next_order(link).await {
            let _ = link.send(&Report::Refused("the mount is shutting down".to_owned()), &[]).await;
        }
    };
    super::unmount_until(mount, giving_up).await
}
