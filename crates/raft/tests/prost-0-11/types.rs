//! With prost 0.11, the messages of both crates have the same types of fields, the same methods,
//! and the same encoding.

/// Builds a message as programs with prost do, and describes it.
macro_rules! program {
    ($raft:ident) => {{
        use $raft::eraftpb::{ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType};

        let change = ConfChange {
            change_type: ConfChangeType::RemoveNode as i32,
            node_id: 2,
            context: vec![1],
            id: 3,
        };
        let entry = Entry {
            entry_type: EntryType::EntryConfChange.into(),
            term: 4,
            index: 5,
            data: prost::Message::encode_to_vec(&change),
            context: vec![6],
            sync_log: true,
        };
        let mut message = Message::new_();
        message.set_msg_type(MessageType::from_str_name("MsgAppend").unwrap());
        message.set_entries(vec![entry]);
        message
            .mut_snapshot()
            .mut_metadata()
            .mut_conf_state()
            .set_voters(vec![1, 2]);
        message.mut_snapshot().mut_data().push(7);
        message.set_to(8);
        message.clear_to();

        let bytes = protobuf::Message::write_to_bytes(&message).unwrap();
        let decoded: Message = prost::Message::decode(&bytes[..]).unwrap();
        assert_eq!(decoded, message);
        let data: Vec<u8> = message.mut_entries()[0].take_data();
        let invalid = protobuf::Message::merge_from_bytes(&mut message, &[0xff]);
        let error = $raft::Error::from(invalid.unwrap_err());
        let kinds = (
            EntryType::from_i32(2),
            MessageType::values().len(),
            decoded.msg_type().as_str_name(),
        );
        format!("{bytes:?} {change:?} {decoded:?} {data:?} {error} {kinds:?}")
    }};
}

#[test]
fn the_messages_are_the_same() {
    assert_eq!(program!(raft), program!(raft_rs));
}
