//! Random calls from a seed: few names and few modes, so that calls meet.

use super::call::{Call, Change, OpenHow, RenameHow, Step, Time, XattrHow};

/// Open files of each user.
pub const FILES: usize = 2;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const DIR_MODES: [u32; 10] = [0o777, 0o777, 0o755, 0o700, 0o770, 0o1770, 0o1777, 0o2775, 0o4755, 0o6777];
const FILE_MODES: [u32; 10] = [0o666, 0o644, 0o600, 0o000, 0o755, 0o711, 0o4755, 0o2755, 0o2745, 0o6777];
const XATTRS: [&str; 4] = ["user.a", "user.b", "user.", "other.a"];

/// Abilities of the local file system and user.
#[derive(Clone, Copy, Debug)]
pub struct Abilities {
    pub users: usize,
    /// `..` and absolute paths end at the root of the comparison.
    pub climb: bool,
    pub xattrs: bool,
    /// Nothing but the permissions decides what happens in a sticky directory that everybody may write.
    pub sticky: bool,
}

/// xorshift64*: the same numbers on every machine.
struct Dice(u64);

impl Dice {
    fn below(&mut self, limit: usize) -> usize {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 33) as usize % limit
    }

    fn one_in(&mut self, number: usize) -> bool {
        self.below(number) == 0
    }

    fn pick<T: Clone>(&mut self, from: &[T]) -> T {
        from[self.below(from.len())].clone()
    }
}

/// The calls of a seed.
pub fn steps(seed: u64, count: usize, abilities: Abilities) -> Vec<Step> {
    let mut generator = Generator { dice: Dice(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1), abilities };
    let open =
        Change::Mode(generator.dice.pick(&[0o777, 0o777, if abilities.sticky { 0o1777 } else { 0o777 }, 0o2777]));
    let first = Call::Change { path: ".".into(), follow: true, change: open };
    let mut steps = vec![Step { user: 0, call: first }];
    steps.resize_with(count, || generator.step());
    steps
}

struct Generator {
    dice: Dice,
    abilities: Abilities,
}

impl Generator {
    fn dir_mode(&mut self) -> u32 {
        let mode = self.dice.pick(&DIR_MODES);
        if mode & 0o1000 != 0 && !self.abilities.sticky { mode & !0o002 } else { mode }
    }

    fn step(&mut self) -> Step {
        let user = self.dice.below(self.abilities.users);
        let call = match self.dice.below(20) {
            0..=11 => self.name_call(),
            12 | 13 => self.inode_call(),
            14 if self.abilities.xattrs => self.xattr_call(),
            _ => self.file_call(),
        };
        Step { user, call }
    }

    fn path(&mut self) -> String {
        let mut path = String::new();
        if self.abilities.climb && self.dice.one_in(10) {
            path.push('/');
        }
        let depth = self.dice.pick(&[1, 1, 1, 2, 2, 3]);
        for level in 0..depth {
            if level > 0 {
                path.push_str(if self.dice.one_in(20) { "//" } else { "/" });
            }
            match self.dice.below(40) {
                0 | 1 => path.push('.'),
                2 | 3 if self.abilities.climb => path.push_str(".."),
                4 => path.push_str(&"x".repeat(self.dice.pick(&[255, 256]))),
                _ => path.push_str(self.dice.pick(&NAMES)),
            }
        }
        if self.dice.one_in(6) {
            path.push('/');
        }
        path
    }

    fn length(&mut self) -> usize {
        // Small writes move a file to objects when it grows beyond 4 KiB. The inline limit of the cluster is 64 KiB.
        self.dice.pick(&[0, 1, 10, 100, 4096, 4097, 9000, 70_000])
    }

    fn name_call(&mut self) -> Call {
        let path = self.path();
        match self.dice.below(24) {
            0..=4 => Call::Mkdir(path, self.dir_mode()),
            5 | 6 => Call::Rmdir(path),
            7 | 8 => Call::Unlink(path),
            9..=13 => {
                let how = self.dice.pick(&[RenameHow::Replace, RenameHow::NoReplace, RenameHow::Exchange]);
                let to = if self.dice.one_in(12) { path.clone() } else { self.path() };
                Call::Rename(path, to, if self.dice.one_in(2) { RenameHow::Replace } else { how })
            }
            14 | 15 => Call::Link(path, self.path()),
            16..=18 => Call::Symlink(self.path(), path),
            19 => Call::Readlink(path),
            20 => Call::List(path),
            21 => Call::ReadFile(path),
            _ => Call::WriteFile(path, self.length()),
        }
    }

    fn inode_call(&mut self) -> Call {
        let (path, follow) = (self.path(), !self.dice.one_in(3));
        match self.dice.below(8) {
            0 => Call::Stat { path, follow },
            1 | 2 => Call::Access(path, self.dice.below(8) as u32),
            _ => {
                let change = self.change();
                // chmod(2) and truncate(2) always follow.
                let follow = follow || matches!(change, Change::Mode(_) | Change::Size(_));
                Call::Change { path, follow, change }
            }
        }
    }

    fn change(&mut self) -> Change {
        match self.dice.below(8) {
            0..=2 => {
                let is_for_files = self.dice.one_in(2);
                Change::Mode(if is_for_files { self.dice.pick(&FILE_MODES) } else { self.dir_mode() })
            }
            3 | 4 => {
                let ids = [None, Some(0), Some(1001), Some(1002)];
                let uid = self.dice.pick(&ids);
                // Neither of them is no change at all.
                Change::Owner(uid, if uid.is_none() { self.dice.pick(&ids[1..]) } else { self.dice.pick(&ids) })
            }
            5 | 6 => {
                let accessed = self.time();
                // Linux does not even look for the file when both times are to be kept.
                let modified = if matches!(accessed, Time::Keep) { Time::Now } else { self.time() };
                Change::Times(accessed, modified)
            }
            _ => Change::Size(self.length() as u64),
        }
    }

    fn time(&mut self) -> Time {
        let second = self.dice.below(1000) as u32;
        self.dice.pick(&[Time::Keep, Time::Now, Time::At(second), Time::At(second)])
    }

    fn xattr_call(&mut self) -> Call {
        let (path, name) = (self.path(), self.dice.pick(&XATTRS).to_owned());
        match self.dice.below(6) {
            0 => Call::GetXattr(path, name),
            1 => Call::ListXattr(path),
            2 => Call::RemoveXattr(path, name),
            _ => {
                let how = self.dice.pick(&[XattrHow::Set, XattrHow::Set, XattrHow::Create, XattrHow::Replace]);
                Call::SetXattr(path, name, self.dice.below(100).to_string(), how)
            }
        }
    }

    fn file_call(&mut self) -> Call {
        let file = self.dice.below(FILES);
        let offset = self.length() as u64;
        match self.dice.below(16) {
            0..=5 => {
                // Half of them find or make a file, so that there are handles to use.
                let path = if self.dice.one_in(2) { self.dice.pick(&NAMES).to_owned() } else { self.path() };
                Call::Open { file, path, how: self.open_how(), mode: self.dice.pick(&FILE_MODES) }
            }
            6..=8 => Call::ReadAt { file, offset: offset / 2, length: self.length() },
            9..=11 => Call::WriteAt { file, offset, length: self.length() },
            12 => Call::StatFile(file),
            13 | 14 => Call::ChangeFile(file, self.change()),
            _ => Call::Close(file),
        }
    }

    /// Flags that go together; the SDK refuses others, some of which Linux takes.
    fn open_how(&mut self) -> OpenHow {
        let (read, write, append) = self.dice.pick(&[
            (true, false, false),
            (true, false, false),
            (false, true, false),
            (true, true, false),
            (true, true, false),
            (true, true, true),
        ]);
        let create = write && !self.dice.one_in(3);
        OpenHow {
            read,
            write,
            append,
            truncate: write && !append && self.dice.one_in(4),
            create,
            exclusive: create && self.dice.one_in(4),
            no_follow: self.dice.one_in(6),
            directory: !write && self.dice.one_in(4),
        }
    }
}
