//! The messages of the feature `protobuf-2` equal those of `raft-proto`.

use protobuf::Message;
use protobuf::descriptor::FileDescriptorProto;

/// Returns the name, the number and the type of each field, and all variants.
fn schema(file: &FileDescriptorProto) -> Vec<String> {
    let enums = file.get_enum_type().iter();
    let mut lines =
        Vec::from_iter(enums.map(|it| format!("{} {:?}", it.get_name(), it.get_value())));
    for message in file.get_message_type() {
        lines.extend(message.get_field().iter().map(|it| {
            let kind = (it.get_label(), it.get_field_type(), it.get_type_name());
            let (message, name, number) = (message.get_name(), it.get_name(), it.get_number());
            format!("{message}.{name} = {number}: {kind:?}")
        }));
    }
    lines
}

#[test]
fn the_schema_is_that_of_raft_proto() {
    assert_eq!(
        schema(raft::eraftpb::file_descriptor_proto()),
        schema(raft_rs::eraftpb::file_descriptor_proto())
    );
}

fn decoded<M: Message>(bytes: &[u8]) -> Option<Vec<u8>> {
    M::parse_from_bytes(bytes).ok()?.write_to_bytes().ok()
}

#[test]
fn unknown_values_and_fields_have_the_same_result() {
    use {raft::eraftpb as ours, raft_rs::eraftpb as theirs};

    assert_eq!(decoded::<ours::Entry>(&[8, 3]), None);
    for bytes in (0..128).flat_map(|key| (0..20).map(move |value| [key, value])) {
        macro_rules! compare {
            ($($name:ident)+) => {$(
                assert_eq!(decoded::<ours::$name>(&bytes), decoded::<theirs::$name>(&bytes));
            )+};
        }
        compare!(Entry Message ConfChange ConfChangeSingle ConfChangeV2 ConfState HardState Snapshot);
    }
}
