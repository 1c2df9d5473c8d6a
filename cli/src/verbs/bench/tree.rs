//! Names, sizes and data of the files that `pando bench` writes.

use std::path::PathBuf;

use pando_proto::random::xorshift;

/// Number of directories, in two levels like the source of a program.
const DIRECTORIES: usize = 100;
const FILES: usize = 2000;
/// Sizes are spread evenly over the powers of two from this one on: 256 B to 64 KiB, 16 KiB on average.
const MIN_FILE_BYTES: usize = 256;
const SIZE_CLASSES: u64 = 8;
/// Size of the blocks in which the large file is written and read.
pub const BLOCK_BYTES: usize = 1 << 20;
const SEED: u64 = 0x5EED_0F7E_57DA_7A01;

/// Small files in memory.
pub struct Tree {
    /// Ordered by directory.
    pub files: Vec<TreeFile>,
    /// Random bytes, which no file system can compress. All files contain parts of them.
    pub block: Vec<u8>,
}

pub struct TreeFile {
    pub path: PathBuf,
    start: usize,
    bytes: usize,
}

impl Tree {
    /// Generates the same tree each time.
    pub fn generate() -> Self {
        let mut state = SEED;
        let mut random = move || xorshift(&mut state);
        let block = (0..BLOCK_BYTES / 8).flat_map(|_| random().to_le_bytes()).collect();
        let dirs: Vec<PathBuf> = (0..DIRECTORIES)
            .map(|dir| match dir {
                0..10 => format!("dir{dir}").into(),
                _ => format!("dir{}/sub{}", dir % 10, dir / 10).into(),
            })
            .collect();
        let file = |number: usize| {
            let smallest = MIN_FILE_BYTES << (random() % SIZE_CLASSES);
            let bytes = smallest + random() as usize % smallest;
            let path = dirs[number % DIRECTORIES].join(format!("file{number}.txt"));
            TreeFile { path, start: random() as usize % (BLOCK_BYTES - bytes), bytes }
        };
        let mut files: Vec<_> = (0..FILES).map(file).collect();
        files.sort_by(|a, b| (a.path.parent(), &a.path).cmp(&(b.path.parent(), &b.path)));
        Self { files, block }
    }

    pub fn data(&self, file: &TreeFile) -> &[u8] {
        &self.block[file.start..file.start + file.bytes]
    }
}
