//! The cache of `docs/coordination.md`.

use std::collections::BTreeMap;
use std::time::Duration;

use almadia_http::{Error, RemoteGroup};

use crate::store::Store;

/// Keeps a copy of the keys with a prefix, and shows it after each command.
pub(crate) async fn follow(
    store: &RemoteGroup<Store>,
    prefix: &str,
    mut show: impl FnMut(&BTreeMap<String, String>),
) -> Result<(), Error> {
    loop {
        let (items, cursor) = store.query_with_cursor(prefix.to_owned()).await?;
        let mut cache = BTreeMap::from_iter(items.into_iter().map(|(key, it)| (key, it.value)));
        show(&cache);
        let mut changes = store.subscribe(prefix.to_owned(), cursor);
        loop {
            match changes.next().await {
                Ok((cursor, change)) => {
                    match change.value {
                        Some(value) => cache.insert(change.key, value),
                        None => cache.remove(&change.key),
                    };
                    if cursor.is_between_commands() {
                        show(&cache);
                    }
                }
                Err(error) if error.ends_feed() => break,
                Err(error) => {
                    eprintln!("the cache is stale: {error}");
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }
}
