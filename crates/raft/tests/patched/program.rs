//! Checks that the library runs on almadia.

fn main() {
    let (mut node, committed) = library::commit(b"hello");
    assert_eq!(committed.last().unwrap().get_data(), b"hello");
    // raft 0.7 does not have this method.
    assert_eq!(node.native(|it| it.commit_index().0), 2);
}
