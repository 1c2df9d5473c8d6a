//! Tests of the documents: `grpcurl` lines name existing methods and fields, and paths and links exist.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};
use serde_json::Value;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// Returns the paths and the texts of all pages.
fn pages() -> Vec<(PathBuf, String)> {
    let entries =
        ["", "docs", "docs/internals", "loadgen"].into_iter().flat_map(|dir| root().join(dir).read_dir().unwrap());
    let paths = entries.map(|entry| entry.unwrap().path()).filter(|path| path.extension().is_some_and(|it| it == "md"));
    paths.map(|path| (path.clone(), std::fs::read_to_string(path).unwrap())).collect()
}

/// Messages by their full names, and the request of each method.
#[derive(Default)]
struct Known {
    messages: BTreeMap<String, DescriptorProto>,
    methods: BTreeMap<String, String>,
}

impl Known {
    fn new() -> Self {
        let mut known = Self::default();
        for file in FileDescriptorSet::decode(pando_proto::FILE_DESCRIPTOR_SET).unwrap().file {
            let package = file.package().to_owned();
            for message in file.message_type {
                known.messages.insert(format!(".{package}.{}", message.name()), message);
            }
            for service in file.service {
                for method in &service.method {
                    let name = format!("{package}.{}/{}", service.name(), method.name());
                    known.methods.insert(name, method.input_type().to_owned());
                }
            }
        }
        known
    }

    fn check(&self, message: &str, json: &Value) {
        let found = &self.messages[message];
        for (key, value) in json.as_object().unwrap() {
            let field = found.field.iter().find(|field| field.json_name() == key || field.name() == key);
            let field = field.unwrap_or_else(|| panic!("{message} has no field {key}"));
            if value.is_object() {
                self.check(field.type_name(), value);
            }
        }
    }
}

#[test]
fn each_grpcurl_line_names_a_method_and_its_fields() {
    let known = Known::new();
    let mut seen = 0;
    for line in pages().iter().flat_map(|(_, text)| text.lines()) {
        let Some((before, call)) = line.split_once("grpcurl ") else { continue };
        let is_command = before.is_empty() || before.ends_with('`') || before.ends_with("$ ");
        if !is_command {
            continue;
        }
        let Some(method) = call.split([' ', '`']).find(|word| word.contains('/') && word.starts_with("pando.")) else {
            assert!(call.ends_with(" list") || call.contains(" describe "), "{line}");
            continue;
        };
        let request = known.methods.get(method).unwrap_or_else(|| panic!("there is no {method}"));
        if let Some((_, data)) = call.split_once("-d '") {
            let (json, _) = data.split_once('\'').unwrap();
            known.check(request, &serde_json::from_str(json).unwrap());
        }
        seen += 1;
    }
    assert!(seen > 6, "{seen}");
}

#[test]
fn source_files_that_the_documents_name_exist() {
    let mut seen = 0;
    for (page, text) in pages() {
        let quoted = text.split('`').skip(1).step_by(2);
        for path in quoted.filter(|path| path.contains('/') && (path.ends_with(".rs") || path.ends_with(".proto"))) {
            assert!(root().join(path).exists(), "{page:?} names {path}");
            seen += 1;
        }
    }
    assert!(seen > 50, "{seen}");
}

#[test]
fn links_lead_to_pages_and_headings() {
    let anchor = |heading: &str| -> String {
        let title = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|it| it.is_alphanumeric() || "-_".contains(*it)).collect()
    };
    for (page, text) in pages() {
        let links = text.split("](").skip(1).filter_map(|rest| Some(rest.split_once(')')?.0));
        for link in links.filter(|link| !link.contains("://")) {
            let (file, heading) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            assert!(target.exists(), "{page:?} links to {link}");
            if !heading.is_empty() {
                let text = std::fs::read_to_string(target).unwrap();
                let mut headings = text.lines().filter(|line| line.starts_with('#'));
                assert!(headings.any(|line| anchor(line) == heading), "{page:?} links to {link}");
            }
        }
    }
}

#[test]
fn pages_that_messages_alerts_and_the_chart_name_exist() {
    let folders =
        ["cli", "client-sdk", "csi", "mds", "mirror", "mon", "mount", "osd", "packaging", "proto", "rpc", "s3"];
    let mut paths = Vec::from(folders.map(|folder| root().join(folder)));
    let mut seen = 0;
    while let Some(path) = paths.pop() {
        if ["tests", "node_modules", "target"].iter().any(|name| path.ends_with(name)) {
            continue;
        }
        if let Ok(entries) = path.read_dir() {
            paths.extend(entries.map(|entry| entry.unwrap().path()));
            continue;
        }
        let text = std::fs::read_to_string(&path).unwrap_or_default();
        let words =
            text.split(|it: char| !it.is_alphanumeric() && !"/.-_".contains(it)).map(|it| it.trim_end_matches('.'));
        for page in words.filter(|word| word.starts_with("docs/") && word.ends_with(".md")) {
            assert!(root().join(page).exists(), "{path:?} names {page}");
            seen += 1;
        }
    }
    assert!(seen > 10, "{seen}");
}

#[test]
fn the_code_of_the_sdk_guide_is_an_excerpt_of_compiled_programs() {
    // An excerpt may be indented less than its source.
    let unindent = |code: &str| -> String { code.lines().flat_map(|line| [line.trim_start(), "\n"]).collect() };
    let read = |path: PathBuf| unindent(&std::fs::read_to_string(path).unwrap());
    let examples = root().join("client-sdk/examples").read_dir().unwrap();
    let mut programs: Vec<String> = examples.map(|entry| read(entry.unwrap().path())).collect();
    programs.push(read(root().join("testing/system/tests/system/sdk/guide.rs")));

    let guide = read(root().join("docs/sdk.md"));
    let mut seen = 0;
    for block in guide.split("```").skip(1).step_by(2) {
        let Some(code) = block.strip_prefix("rust\n") else { continue };
        assert!(programs.iter().any(|program| program.contains(code)), "no program has this code:\n{code}");
        seen += 1;
    }
    assert!(seen > 8, "{seen}");
}
