//! A bucket with an expiry rule. Each key is put once. It has its bytes until its age, and goes some time after that.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use super::{Admin, Client, DIRECTORIES, ROOT, bytes_of, until_answered};

const AGE: Duration = Duration::from_secs(15);

pub(super) struct ExpiringKey {
    path: String,
    seed: u64,
    /// The time before its PUT.
    sent_at: Instant,
}

pub(super) fn create_bucket(admin: &Admin) -> anyhow::Result<()> {
    let dir = format!("{ROOT}/cache");
    admin.run(&["mkdir", "-p", &dir])?;
    admin.run(&["expiry", "set", &dir, &format!("--age={}s", AGE.as_secs()), "--size=1T"])
}

impl Client {
    /// Puts a new key, and reads an earlier one.
    pub(super) fn use_cache(&mut self) -> anyhow::Result<()> {
        let seed = self.roll();
        let sent_at = Instant::now();
        let path = format!("cache/{}{seed:x}", DIRECTORIES[self.roll() as usize % DIRECTORIES.len()]);
        if self.call("PUT", &path, &bytes_of(seed))?.is_some() {
            self.expiring.push(ExpiringKey { path, seed, sent_at });
            let index = self.roll() as usize % self.expiring.len();
            self.has_expired(index)?;
        }
        Ok(())
    }

    /// Checks a key, and forgets it if it has gone.
    fn has_expired(&mut self, index: usize) -> anyhow::Result<bool> {
        let Some((status, body)) = self.call("GET", &self.expiring[index].path.clone(), &[])? else { return Ok(false) };
        let ExpiringKey { path, seed, sent_at } = &self.expiring[index];
        if status == 200 {
            ensure!(body == bytes_of(*seed), "{path} has {} wrong bytes", body.len());
            return Ok(false);
        }
        ensure!(sent_at.elapsed() >= AGE, "{path} has expired after {:?}", sent_at.elapsed());
        self.expiring.remove(index);
        Ok(true)
    }

    /// Waits until all keys that are due have gone.
    pub(super) fn await_expiry(&mut self) -> anyhow::Result<()> {
        let due = self.expiring.iter().filter(|key| key.sent_at.elapsed() > AGE).count();
        (0..due).try_for_each(|_| {
            until_answered(|| Ok(self.has_expired(0)?.then_some(())))
                .with_context(|| format!("waiting for {:?} to expire", self.expiring.first().map(|key| &key.path)))
        })
    }
}
