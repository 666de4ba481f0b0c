//! The races with a split, which real processes rarely meet.

use almadia::ConfState;

use super::*;

const PARENT: GroupId = GroupId(0);

fn position() -> Applied {
    Applied::empty(ConfState::default())
}

fn snapshot(start: &str, end: &str, epoch: u64) -> Snapshot {
    let (start, end) = (start.into(), Some(end.into()));
    let range = Range { start, end, epoch };
    position().snapshot(Manifest { range, name: None }.encode().unwrap())
}

/// Returns a store whose only group has split at "g".
fn store() -> Store {
    let db = Database::builder().create_with_backend(redb::backends::InMemoryBackend::new());
    let mut store = Store {
        db: Arc::new(db.unwrap()),
        thread: 0,
        snapshots: Snapshots::new(Vec::new()),
        states: BTreeMap::new(),
        starts: BTreeMap::new(),
    };
    store.groups().unwrap();
    store.restore(PARENT, &snapshot("", "g", 2)).unwrap();
    store
}

fn call(store: &mut Store, key: &str, epoch: u64, action: Action) -> Reply {
    let (key, (reply, mut answer)) = (key.into(), oneshot::channel());
    let request = Request { key, epoch, action };
    let command = Bytes::from(rmp_serde::to_vec(&request).unwrap());
    let is_read = matches!(request.action, Action::Get);
    let caller = Some(Caller { request, reply });
    match is_read {
        true => store.read(PARENT, caller),
        false => store
            .apply(PARENT, Some(&command), &position(), Some(caller))
            .unwrap(),
    }
    answer.try_recv().unwrap()
}

#[test]
fn a_call_from_before_a_split_has_no_effect() {
    let (mut store, put) = (store(), || Action::Put(Some("value".into())));
    assert!(matches!(call(&mut store, "k", 1, put()), Reply::Retry(_)));
    assert!(matches!(
        call(&mut store, "k", 1, Action::Get),
        Reply::Retry(_)
    ));
    assert!(store.view().unwrap().get("k").unwrap().is_none());
    assert!(matches!(call(&mut store, "a", 2, put()), Reply::Done));
}

#[test]
fn a_child_is_admitted_only_after_its_parent_has_shrunk() {
    let (mut store, child) = (store(), snapshot("d", "g", 3));
    let from = MachineId::new(2).unwrap();
    call(&mut store, "e", 2, Action::Put(Some("old".into())));
    assert_eq!(store.admit(GroupId(2), &child, from), Admission::Refuse);
    store.restore(PARENT, &snapshot("", "d", 3)).unwrap();
    assert!(store.view().unwrap().get("e").unwrap().is_none());
    assert_eq!(store.admit(GroupId(2), &child, from), Admission::Accept);
}
