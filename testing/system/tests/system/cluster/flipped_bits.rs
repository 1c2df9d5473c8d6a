//! A network that flips bits of files, in each kind of connection (R180).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Mutex};

use pando_client::{Cache, CacheOptions, Caller, Client, Ino};
use pando_local_cluster::process::Daemons;
use pando_test_support::ports::reserve_port;
use pando_test_support::wait::within;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::cluster::processes::connect;

/// Each file has this text, and then a byte with its number.
const MARK: &[u8] = b"a bit of this file flips";
const FLIPPED: &[u8] = b"A bit of this file flips";
/// An inline body, and writes for each kind of connection to an OSD. The last file goes through caches, as of mounts.
const SIZES: [usize; 6] = [1000, 70_000, 200_000, 3 << 20, 100_000, 1000];
const STREAMED: usize = 4;
const CACHED: usize = 5;
const FLIPS_PER_WAY: u32 = 2;

/// The flips so far, by the daemon, whether the bytes come from it, and the number of the file.
type Flips = Arc<Mutex<BTreeMap<(String, bool, u8), u32>>>;

fn find(bytes: &[u8], text: &[u8]) -> Option<usize> {
    (0..bytes.len().saturating_sub(text.len())).find(|at| bytes[*at] == text[0] && bytes[*at..].starts_with(text))
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, flips: Flips, daemon: String, is_answer: bool) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        if let Some(at) = find(&buffer[..length], MARK) {
            let mut flips = flips.lock().unwrap();
            let count = flips.entry((daemon.clone(), is_answer, buffer[at + MARK.len()])).or_default();
            if *count < FLIPS_PER_WAY {
                *count += 1;
                buffer[at] = FLIPPED[0];
            }
        }
        if to.write_all(&buffer[..length]).await.is_err() {
            return;
        }
    }
}

/// Starts a proxy for a daemon. Returns the flags that put the daemon behind it.
async fn start_proxy(daemon: &str, flips: &Flips) -> String {
    let target = SocketAddr::from(([127, 0, 0, 1], reserve_port()));
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let flags = format!("--listen {target} --advertise {}", listener.local_addr().unwrap());
    let (daemon, flips) = (daemon.to_owned(), Arc::clone(flips));
    tokio::spawn(async move {
        while let Ok((caller, _)) = listener.accept().await {
            let Ok(server) = TcpStream::connect(target).await else { continue };
            [&caller, &server].map(|stream| stream.set_nodelay(true)).into_iter().for_each(drop);
            let ((from_caller, to_caller), (from_server, to_server)) = (caller.into_split(), server.into_split());
            tokio::spawn(forward(from_caller, to_server, Arc::clone(&flips), daemon.clone(), false));
            tokio::spawn(forward(from_server, to_caller, Arc::clone(&flips), daemon.clone(), true));
        }
    });
    flags
}

fn content(number: usize) -> Vec<u8> {
    let mut bytes = pando_test_support::noise(number, SIZES[number]);
    bytes[500..][..=MARK.len()].copy_from_slice(&[MARK, &[number as u8]].concat());
    bytes
}

/// Makes so many calls that the client opens its stream to each OSD.
async fn open_streams(client: &Client) {
    for number in 0..150 {
        client.write(format!("/other-{number}"), vec![7; 70_000]).await.unwrap();
    }
}

fn is_stored(path: &Path, text: &[u8]) -> bool {
    let Ok(entries) = std::fs::read_dir(path) else {
        return std::fs::read(path).is_ok_and(|bytes| find(&bytes, text).is_some());
    };
    // The journal and the reserve are large, and the log and the segments have all bytes too.
    entries.flatten().any(|entry| entry.file_name() != "fjall" && is_stored(&entry.path(), text))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow: .ci/run runs it"]
async fn r180_a_bit_that_flips_on_the_way_is_neither_stored_nor_returned() {
    let flips = Flips::default();
    let mut daemons = Daemons::start(0).unwrap();
    for daemon in ["osd-1", "osd-2", "osd-3", "mds-0"] {
        daemons.flags.insert(daemon.to_owned(), start_proxy(daemon, &flips).await);
    }
    (1..=3).for_each(|osd| daemons.start_osd(osd).unwrap());
    daemons.start_mds(0).unwrap();
    within(async {
        let client = connect(daemons.address).await;
        for number in 0..CACHED {
            if number == STREAMED {
                open_streams(&client).await;
            }
            client.write(format!("/{number}"), content(number)).await.unwrap();
        }
        let cache = Cache::start(connect(daemons.address).await, CacheOptions::default(), None).await.unwrap();
        let (file, created) = cache.inode(Ino::ROOT.0, Caller::default()).create(b"cached", 0o644).await.unwrap();
        file.write(Some(0), content(CACHED).into()).await.unwrap();
        file.sync().await.unwrap();
        drop(file);
        cache.close().await.unwrap();
        // The next process of the rank reads the inline body from an OSD.
        daemons.start_mds(0).unwrap();
        let reader = connect(daemons.address).await;
        for number in 0..CACHED {
            if number == STREAMED {
                open_streams(&reader).await;
            }
            assert!(reader.read(format!("/{number}")).await.unwrap() == content(number), "file {number}");
        }
        let cache = Cache::start(reader, CacheOptions::default(), None).await.unwrap();
        let file = cache.inode(created.value.ino(), Caller::default()).open(false, 0).await.unwrap();
        assert!(file.read_at(0, 2000).await.unwrap() == content(CACHED));
    })
    .await;
    let flips = flips.lock().unwrap().clone();
    for number in 0..SIZES.len() as u8 {
        let count = |kind: &str, is_answer: bool| {
            flips.keys().filter(|way| way.0.starts_with(kind) && (way.1, way.2) == (is_answer, number)).count()
        };
        assert!(count("osd", false) >= 2 && count("osd", true) >= 1, "file {number}: {flips:?}");
        assert!(SIZES[number as usize] > 1000 || count("mds", false) == 1 && count("mds", true) == 1, "{flips:?}");
    }
    assert!(pando_proto::checksum::damaged_messages() > 0);
    for osd in ["osd-1", "osd-2", "osd-3"].map(|osd| daemons.data_dir(osd)) {
        assert!(is_stored(&osd, MARK) && !is_stored(&osd, FLIPPED), "{}", osd.display());
    }
}
