//! Accesses for experiments with the cache: recorded kernel builds, and synthetic ones.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader};

/// What a program does with a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    Mkdir,
    /// Writes a whole file of so many bytes.
    Write(usize),
    Read,
    Stat,
    Remove,
}

pub type Accesses = Vec<(Access, String)>;

/// A file tree, and the accesses that are measured.
pub struct Trace {
    pub name: String,
    pub tree: Accesses,
    pub accesses: Accesses,
}

/// Reads a recorded build. `loadgen/traces/README.md` describes the format. Only accesses that concern the cache are
/// kept; a file is read or written as a whole.
pub fn recorded(path: &str) -> Trace {
    let file = std::fs::File::open(path).expect("the trace exists");
    let text = BufReader::new(ruzstd::decoding::StreamingDecoder::new(file).expect("zstd"));
    let mut trace = Trace { name: path.rsplit('/').next().unwrap().into(), tree: Vec::new(), accesses: Vec::new() };
    let (mut phase, mut sizes) = (String::new(), BTreeMap::<String, usize>::new());
    // Path, whether the file was read, and whether it was written.
    let mut handles = BTreeMap::<String, (String, bool, bool)>::new();
    for line in text.lines() {
        let line = line.expect("UTF-8");
        if let Some(header) = line.strip_prefix("# phase ") {
            phase = header.split(' ').next().unwrap().into();
            continue;
        }
        let columns: Vec<&str> = line.split('\t').collect();
        let out = &mut trace.accesses;
        match (phase.as_str(), columns.as_slice()) {
            ("unpack", ["M", path, ..]) if *path != "." => trace.tree.push((Access::Mkdir, (*path).into())),
            ("unpack", ["W", path, _, size]) => {
                let size = size.parse().expect("a number");
                sizes.insert((*path).into(), size);
                trace.tree.push((Access::Write(size), (*path).into()));
            }
            ("build", ["open", handle, path, flags, _]) if handle.parse::<u32>().is_ok() => {
                if flags.contains("O_TRUNC") {
                    sizes.insert((*path).into(), 0);
                }
                let is_new = flags.contains("O_CREAT") && !sizes.contains_key(*path);
                out.push((if is_new { Access::Write(0) } else { Access::Stat }, (*path).into()));
                handles.insert((*handle).into(), ((*path).into(), false, false));
            }
            ("build", ["read" | "pread", _, handle, ..]) => {
                if let Some((path, read @ false, _)) = handles.get_mut(*handle) {
                    *read = true;
                    out.push((Access::Read, path.clone()));
                }
            }
            ("build", ["write" | "pwrite", bytes, handle, ..]) => {
                if let (Some(open), Ok(bytes)) = (handles.get_mut(*handle), bytes.parse::<usize>()) {
                    open.2 = true;
                    *sizes.entry(open.0.clone()).or_default() += bytes;
                }
            }
            ("build", ["close", _, handle]) => {
                if let Some((path, _, true)) = handles.remove(*handle) {
                    out.push((Access::Write(sizes.get(&path).copied().unwrap_or(0)), path));
                }
            }
            ("build", ["open" | "stat" | "lstat" | "access" | "readlink" | "chmod" | "utimens", _, path, ..]) => {
                out.push((Access::Stat, (*path).into()));
            }
            ("build", ["mkdir", "0", path, ..]) => out.push((Access::Mkdir, (*path).into())),
            ("build", ["unlink", "0", path]) => out.push((Access::Remove, (*path).into())),
            ("build", ["rename" | "renamenx", "0", from, to]) => {
                let size = sizes.remove(*from).unwrap_or(0);
                sizes.insert((*to).into(), size);
                out.extend([(Access::Remove, (*from).into()), (Access::Write(size), (*to).into())]);
            }
            _ => {}
        }
    }
    trace
}

/// Generator of random numbers (SplitMix64).
pub struct Random(pub u64);

impl Random {
    pub fn below(&mut self, end: usize) -> usize {
        (pando_proto::random::splitmix(&mut self.0) % end as u64) as usize
    }

    fn shuffle(&mut self, list: &mut [usize]) {
        (1..list.len()).for_each(|at| list.swap(at, self.below(at + 1)));
    }
}

const FILES_PER_DIR: usize = 50;

fn path(file: usize) -> String {
    format!("d{}/file-{file}", file / FILES_PER_DIR)
}

/// Sizes like in the source of Linux: 51 % up to 4 KiB, 82 % up to 16 KiB, 97 % up to 64 KiB.
fn source_size(file: usize) -> usize {
    let mut random = Random(file as u64);
    match random.below(100) {
        0..51 => 500 + random.below(3500),
        51..82 => 4096 + random.below(12 << 10),
        82..97 => (16 << 10) + random.below(48 << 10),
        _ => 150_000,
    }
}

fn tree(files: usize, size: impl Fn(usize) -> usize) -> Accesses {
    let mut seen = BTreeSet::new();
    let mut tree = Vec::new();
    for file in 0..files {
        if seen.insert(file / FILES_PER_DIR) {
            tree.push((Access::Mkdir, format!("d{}", file / FILES_PER_DIR)));
        }
        tree.push((Access::Write(size(file)), path(file)));
    }
    tree
}

/// Reads and stats of `files` files, of which the i-th most popular is used in proportion to `1 / i^skew`.
fn popular(files: usize, skew: f64, count: usize, random: &mut Random) -> Accesses {
    let mut order: Vec<usize> = (0..files).collect();
    random.shuffle(&mut order);
    let mut sum = 0.0;
    let sums: Vec<f64> = (1..=files)
        .map(|rank| {
            sum += (rank as f64).powf(-skew);
            sum
        })
        .collect();
    let mut one = || {
        let at = random.below(1 << 40) as f64 / (1_u64 << 40) as f64 * sum;
        let file = order[sums.partition_point(|sum| *sum < at).min(files - 1)];
        (if random.below(10) < 3 { Access::Stat } else { Access::Read }, path(file))
    };
    (0..count).map(|_| one()).collect()
}

pub fn zipf(files: usize, skew: f64, count: usize) -> Trace {
    let accesses = popular(files, skew, count, &mut Random(1));
    Trace { name: format!("zipf {skew}"), tree: tree(files, source_size), accesses }
}

/// The popular files change four times.
pub fn shifting(files: usize, count: usize) -> Trace {
    let mut random = Random(2);
    let accesses = (0..4).flat_map(|_| popular(files, 1.1, count / 4, &mut random)).collect();
    Trace { name: "shifting".into(), tree: tree(files, source_size), accesses }
}

/// Each file is listed, opened and read once.
pub fn scan(files: std::ops::Range<usize>) -> Accesses {
    files.flat_map(|file| [Access::Stat, Access::Stat, Access::Read].map(|access| (access, path(file)))).collect()
}

/// A backup reads all files, while others use a few of them.
pub fn backup(files: usize, hot: usize) -> Trace {
    let mut random = Random(3);
    let mut accesses = popular(hot, 1.0, 2 * hot, &mut random);
    for part in scan(hot..files).chunks(30) {
        accesses.extend_from_slice(part);
        accesses.extend(popular(hot, 1.0, 5, &mut random));
    }
    Trace { name: "backup".into(), tree: tree(files, source_size), accesses }
}

/// Training reads all images in each epoch, in random order. An image has 100 KB.
pub fn images(files: usize, epochs: usize) -> Trace {
    let mut random = Random(4);
    let mut order: Vec<usize> = (0..files).collect();
    let mut accesses = Vec::new();
    for _ in 0..epochs {
        random.shuffle(&mut order);
        accesses.extend(order.iter().map(|file| (Access::Read, path(*file))));
    }
    Trace { name: "images".into(), tree: tree(files, |file| 60_000 + file * 7919 % 80_000), accesses }
}

/// `grep -r` again and again.
pub fn repeated_scan(files: usize, rounds: usize) -> Trace {
    let accesses = (0..rounds).flat_map(|_| scan(0..files)).collect();
    Trace { name: "grep -r".into(), tree: tree(files, source_size), accesses }
}
