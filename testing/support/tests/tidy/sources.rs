//! The source files of the product, and the items in them. The counts rely on the layout that rustfmt gives the code.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

/// These folders have tools and tests.
const OTHER_FOLDERS: [&str; 4] = ["testing", "loadgen", "tests", "examples"];

/// Returns the top folder of the repository.
pub fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

/// Returns the folder of each crate of the workspace.
pub fn members() -> Vec<String> {
    let manifest = fs::read_to_string(root().join("Cargo.toml")).unwrap();
    let members = manifest.split_once("members = [").unwrap().1.split_once(']').unwrap().0;
    members.split('"').skip(1).step_by(2).map(str::to_owned).collect()
}

/// Returns the text of each source file without its tests, by its path in the repository.
pub fn of_product() -> BTreeMap<String, String> {
    let mut sources = BTreeMap::new();
    for member in members() {
        read_folder(&root(), &format!("{member}/src"), &mut sources);
    }
    sources
}

fn read_folder(root: &Path, folder: &str, sources: &mut BTreeMap<String, String>) {
    if folder.split('/').any(|name| OTHER_FOLDERS.contains(&name)) {
        return;
    }
    for entry in fs::read_dir(root.join(folder)).unwrap() {
        let entry = entry.unwrap();
        let path = format!("{folder}/{}", entry.file_name().display());
        if entry.path().is_dir() {
            read_folder(root, &path, sources);
        } else if path.ends_with(".rs") && !path.ends_with("/tests.rs") {
            let text = fs::read_to_string(entry.path()).unwrap();
            sources.insert(path, text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_owned());
        }
    }
}

fn without_visibility(line: &str) -> &str {
    let restricted = line.strip_prefix("pub(").and_then(|rest| Some(rest.split_once(") ")?.1));
    restricted.or(line.strip_prefix("pub ")).unwrap_or(line)
}

/// Counts the matching items of the outermost blocks, by the name that `type_of` finds in the first line of a block.
fn count_items(source: &str, type_of: fn(&str) -> Option<&str>, matches: fn(&str) -> bool) -> BTreeMap<&str, usize> {
    let mut counts = BTreeMap::new();
    let mut lines = source.lines();
    while let Some(name) = lines.by_ref().filter(|line| !line.ends_with([';', '}'])).find_map(type_of) {
        let block = lines.by_ref().take_while(|line| *line != "}").filter_map(|line| line.strip_prefix("    "));
        let items = block.filter(|item| item.starts_with(|first: char| first.is_alphabetic() || first == '_'));
        *counts.entry(name).or_default() += items.map(without_visibility).filter(|item| matches(item)).count();
    }
    counts
}

/// Returns the name of the type whose `impl` block begins with this line.
fn implemented_type(line: &str) -> Option<&str> {
    let header = line.strip_prefix("impl").filter(|rest| rest.starts_with([' ', '<']))?;
    let header = header.rsplit(" for ").next()?;
    // The type is the first word outside of angle brackets.
    let mut depth = 0;
    let start = header.find(|character: char| {
        depth += i32::from(character == '<') - i32::from(character == '>');
        depth <= 0 && character.is_alphabetic()
    })?;
    header[start..].split([' ', '<']).next()?.rsplit("::").next()
}

/// Counts the methods of each type in a file, with those of traits.
pub fn methods_by_type(source: &str) -> BTreeMap<&str, usize> {
    count_items(source, implemented_type, |item| item.split(' ').take(3).any(|word| word == "fn"))
}

#[test]
fn methods_are_counted_with_any_visibility_and_in_each_kind_of_block() {
    let source = "impl Big {\n    /// No fn here.\n    fn a() {\n        fn inner() {}\n    }\n    \
        pub(in crate::big) async fn b() {}\n}\nimpl Marker for Other {}\nimpl<T: Into<U>> Other<T> {\n    fn c() {}\n}\n\
        impl Actor<X> for crate::Big {\n    type Context = ();\n    pub fn d() {}\n}\n";
    assert_eq!(methods_by_type(source), BTreeMap::from([("Big", 3), ("Other", 1)]));
}
