//! Calls of the clients. Each client works on one package at a time, and checks each result.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use futures_util::future::try_join_all;
use pando_client::Client;

use super::Options;
use super::tree::{self, Directory, PACKAGE_FILES};
use crate::mismatches::Mismatches;
use crate::{network, progress};

/// Longest time for a call, with all retries.
pub const DEADLINE: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    Create,
    Read,
    List,
    Remove,
}

impl Work {
    pub fn name(self) -> &'static str {
        match self {
            Self::Create => "create",
            Self::Read => "read",
            Self::List => "list",
            Self::Remove => "remove",
        }
    }
}

/// Results of some work.
#[derive(Default)]
pub struct Tally {
    /// Bytes of the files that were written or read.
    pub bytes: Cell<u64>,
    pub mismatches: Mismatches,
}

impl Tally {
    fn check(&self, operation: String, is_right: bool, expected: usize, got: usize) {
        if !is_right {
            let [expected, got] = [expected, got].map(|count| format!("a length of {count}"));
            self.mismatches.of(0).wrong(operation, expected, got);
        }
    }
}

/// Does the work for these packages with new clients.
pub async fn run(mons: &str, options: &Options, work: Work, packages: Range<u64>) -> anyhow::Result<Tally> {
    let bar = progress::bar((packages.end - packages.start) * PACKAGE_FILES).with_message(work.name());
    let packages = RefCell::new(packages);
    let tally = Tally::default();
    let next = || packages.borrow_mut().next();
    let serve = |_| async {
        let client = network::client(mons).deadline(DEADLINE).connect().await?;
        while let Some(package) = next() {
            for (index, directory) in tree::package(package).iter().enumerate() {
                match work {
                    Work::Create => create(&client, directory, index == 0, options, &tally).await?,
                    Work::Read => read(&client, directory, options, &tally).await?,
                    Work::List => list(&client, directory, &tally).await?,
                    Work::Remove if index == 0 => client.remove_dir_all(&directory.path).await?,
                    Work::Remove => {}
                }
            }
            bar.inc(PACKAGE_FILES);
        }
        anyhow::Ok(client.close().await?)
    };
    try_join_all((0..options.clients).map(serve)).await?;
    bar.finish_and_clear();
    Ok(tally)
}

async fn create(
    client: &Client,
    directory: &Directory,
    is_top: bool,
    options: &Options,
    tally: &Tally,
) -> anyhow::Result<()> {
    if is_top {
        client.create_dir_all(&directory.path).await?;
    } else {
        client.create_dir(&directory.path).await?;
    }
    let files = directory.files.clone().map(|file| (directory.path_of(file), tree::content(file, options.size)));
    let files: Vec<_> = files.collect();
    tally.bytes.update(|bytes| bytes + files.iter().map(|(_, content)| content.len() as u64).sum::<u64>());
    Ok(client.write_many(files).await.into_iter().collect::<Result<(), _>>()?)
}

async fn read(client: &Client, directory: &Directory, options: &Options, tally: &Tally) -> anyhow::Result<()> {
    let paths: Vec<_> = directory.files.clone().map(|file| directory.path_of(file)).collect();
    for ((file, path), got) in directory.files.clone().zip(&paths).zip(client.read_many(&paths).await) {
        let got = got?;
        let expected = tree::content(file, options.size);
        tally.bytes.update(|bytes| bytes + got.len() as u64);
        tally.check(format!("other bytes in {path}"), got == expected, expected.len(), got.len());
    }
    Ok(())
}

async fn list(client: &Client, directory: &Directory, tally: &Tally) -> anyhow::Result<()> {
    let mut entries = client.read_dir(&directory.path).await?;
    let mut got = 0;
    while entries.next_entry().await?.is_some() {
        got += 1;
    }
    let expected = directory.files.clone().count() + directory.subdirectories;
    tally.check(format!("list {}", directory.path), got == expected, expected, got);
    Ok(())
}
