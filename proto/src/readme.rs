//! Tests of the documents: `grpcurl` lines name existing methods and fields, and paths of source files exist.

use std::collections::BTreeMap;

use prost::Message as _;
use prost_types::{DescriptorProto, FileDescriptorSet};
use serde_json::Value;

/// Documents with `grpcurl` lines.
const PAGES: [&str; 2] = [include_str!("../../README.md"), include_str!("../../docs/OPERATIONS.md")];

/// Messages by their full names, and the request of each method.
#[derive(Default)]
struct Known {
    messages: BTreeMap<String, DescriptorProto>,
    methods: BTreeMap<String, String>,
}

impl Known {
    fn new() -> Self {
        let mut known = Self::default();
        for file in FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET).unwrap().file {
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
    for line in PAGES.iter().flat_map(|page| page.lines()) {
        let Some((_, call)) = line.split_once("grpcurl ") else { continue };
        let Some(method) = call.split([' ', '`']).find(|word| word.contains('/') && word.starts_with("pando.")) else {
            assert!(call.ends_with(" list"), "{line}");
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
    const PAGES: [&str; 6] =
        ["README.md", "docs/LEASES.md", "docs/engines.md", "ARCHITECTURE.md", "docs/DESIGN.md", "docs/PROTOCOL.md"];
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut seen = 0;
    for page in PAGES {
        let text = std::fs::read_to_string(root.join(page)).unwrap();
        let quoted = text.split('`').skip(1).step_by(2);
        for path in quoted.filter(|path| path.contains('/') && (path.ends_with(".rs") || path.ends_with(".proto"))) {
            assert!(root.join(path).exists(), "{page} names {path}");
            seen += 1;
        }
    }
    assert!(seen > 50, "{seen}");
}
