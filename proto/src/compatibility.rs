//! Test that the protos still contain all that release 0.6 had, for its programs and for the stored records of all releases.

use std::collections::BTreeSet;

use prost::Message as _;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// Result of [`list_items`] at release 0.6, which has all items of the earlier releases. No line of the file may change.
const OLD_ITEMS: &str = include_str!("../tests/data/7d2f19a1.txt");
/// Fields that no program of 0.6 reads from another one, and that were never stored. Their numbers are reserved.
const RETIRED_FIELDS: [&str; 3] = [
    "pando.mon.v1.HeartbeatRequest.total_bytes = ",
    "pando.mon.v1.HeartbeatRequest.used_bytes = ",
    "pando.mds.v1.ChangeSnapshotResponse.first_after_promotion = ",
];

/// Returns one line for each method, message, field and enum value of Pando's packages.
fn list_items() -> BTreeSet<String> {
    let mut items = BTreeSet::new();
    let files = FileDescriptorSet::decode(crate::FILE_DESCRIPTOR_SET).unwrap().file;
    for file in files.iter().filter(|file| file.package().starts_with("pando.")) {
        let package = file.package();
        for service in &file.service {
            for method in &service.method {
                let side = |is_stream, name| format!("{}{name}", if is_stream { "stream " } else { "" });
                let input = side(method.client_streaming(), method.input_type());
                let output = side(method.server_streaming(), method.output_type());
                items.insert(format!("{package}.{}/{}({input}) returns ({output})", service.name(), method.name()));
            }
        }
        list_types(package, &file.message_type, &file.enum_type, &mut items);
    }
    items
}

fn list_types(scope: &str, messages: &[DescriptorProto], enums: &[EnumDescriptorProto], items: &mut BTreeSet<String>) {
    for enumeration in enums {
        for value in &enumeration.value {
            items.insert(format!("{scope}.{}.{} = {}", enumeration.name(), value.name(), value.number()));
        }
    }
    for message in messages {
        let name = format!("{scope}.{}", message.name());
        for field in &message.field {
            let kind = format!("{:?} {:?}{}", field.label(), field.r#type(), field.type_name());
            let oneof = field.oneof_index.map(|index| format!(" in {}", message.oneof_decl[index as usize].name()));
            items.insert(format!("{name}.{} = {}: {kind}{}", field.name(), field.number(), oneof.unwrap_or_default()));
        }
        list_types(&name, &message.nested_type, &message.enum_type, items);
        items.insert(name);
    }
}

#[test]
fn methods_fields_and_values_keep_their_numbers_names_and_types() {
    let items = list_items();
    let is_retired = |line: &str| RETIRED_FIELDS.iter().any(|field| line.starts_with(field));
    let missing: Vec<&str> = OLD_ITEMS.lines().filter(|line| !items.contains(*line) && !is_retired(line)).collect();
    assert!(missing.is_empty(), "removed or changed:\n{}", missing.join("\n"));
}
