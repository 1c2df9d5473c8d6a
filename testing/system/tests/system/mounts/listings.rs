//! Positions in directories hold for other opens and other mounts, as an NFS server needs it (R91).

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom};
use std::mem::MaybeUninit;
use std::path::Path;

use rustix::fs::RawDir;

use crate::mounts::with_two_mounts;

/// Lists a directory with a new open for each reply, on the mounts in turn. Removes the names that `removes` chooses.
fn list_in_parts(dirs: &[&Path], removes: impl Fn(usize) -> bool) -> Vec<String> {
    let mut names = Vec::new();
    let mut position = 0;
    for dir in dirs.iter().cycle() {
        let mut opened = File::open(dir).unwrap();
        opened.seek(SeekFrom::Start(position)).unwrap();
        let mut buffer = [MaybeUninit::uninit(); 8192];
        let mut reply = RawDir::new(&opened, &mut buffer);
        loop {
            let Some(entry) = reply.next() else { return names };
            let entry = entry.unwrap();
            position = entry.next_entry_cookie();
            let name = entry.file_name().to_str().unwrap().to_owned();
            if !name.starts_with('.') {
                if removes(names.len()) {
                    fs::remove_file(dir.join(&name)).unwrap();
                }
                names.push(name);
            }
            if reply.is_buffer_empty() {
                break;
            }
        }
    }
    unreachable!("the mounts take turns for ever")
}

#[test]
#[ignore = "slow: .ci/run runs it"]
fn r91_each_name_comes_once_also_while_listed_names_are_removed() {
    with_two_mounts(|one, other| {
        // The second directory is too large for the kernel's pages until some names are gone.
        for count in [700, 4500] {
            let dirs = [&one, &other].map(|mount| mount.join(count.to_string()));
            fs::create_dir(&dirs[0]).unwrap();
            let mut expected: BTreeSet<_> = (0..count).map(|number| format!("file-{number}")).collect();
            expected.iter().for_each(|name| drop(File::create(dirs[0].join(name)).unwrap()));
            let both = [&*dirs[0], &*dirs[1]];
            for (mounts, step) in [(&both[..], usize::MAX), (&both[..], 2), (&both[..1], 1)] {
                let removes = |index: usize| (index + 1).is_multiple_of(step);
                let listed = list_in_parts(mounts, removes);
                assert_eq!(listed.len(), expected.len(), "{count} names, step {step}");
                assert!(listed.iter().cloned().collect::<BTreeSet<_>>() == expected, "{count} names, step {step}");
                expected = listed.into_iter().enumerate().filter(|(at, _)| !removes(*at)).map(|(_, it)| it).collect();
            }
            fs::remove_dir(&dirs[1]).unwrap();
        }
    });
}
