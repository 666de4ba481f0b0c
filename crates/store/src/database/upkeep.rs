//! The care of a node for its database files: it checks them, writes removed ones again, and frees
//! the space of deleted keys.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::Database;
use crate::kv::{END, Kv};
use crate::state::State;

/// The time between two searches for missing files and for unused space.
const LOOK: Duration = Duration::from_secs(2);
/// The speed at which a node reads its files to check them.
const BYTES_PER_SECOND: f64 = (16 << 20) as f64;
/// The shortest pause between two files.
const PAUSE: Duration = Duration::from_millis(20);
/// After a check of all files, the node rests for this time, and for [`REST_FACTOR`] times as long
/// as the check has taken.
const REST: Duration = Duration::from_secs(20);
const REST_FACTOR: u32 = 9;

/// Regular work on all files.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Chore {
    Write,
    Keep,
    Read,
}

/// The first error in the last round of each chore.
#[derive(Default)]
pub(super) struct FileErrors(Mutex<BTreeMap<Chore, String>>);

impl FileErrors {
    pub(super) fn set(&self, chore: Chore, error: Option<&io::Error>) {
        let Some(error) = error else {
            return drop(self.0.lock().remove(&chore));
        };
        let what = match chore {
            Chore::Write => "cannot write",
            Chore::Keep => "cannot restore the missing file",
            Chore::Read => "cannot read",
        };
        let text = format!("this node {what} {error}; check the disk; the node tries again");
        if self.0.lock().insert(chore, text.clone()).is_none() {
            tracing::warn!("{text}");
        }
    }

    pub(super) fn all(&self) -> Vec<String> {
        self.0.lock().values().cloned().collect()
    }
}

/// Adds the name of the file to an error. Returns `None` if the node no longer has the file, or
/// reports it as damaged.
fn named(kv: &Kv, error: &io::Error) -> Option<io::Error> {
    let text = format!("{}: {error}", kv.path().display());
    (!kv.has_ended() && kv.damage().is_none()).then(|| io::Error::new(error.kind(), text))
}

/// Does blocking work on each file, and returns the first error.
pub(super) async fn on_each(
    states: Vec<Arc<State>>,
    work: impl Fn(&Kv) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let done = spawn_blocking(move || {
        let errors = states
            .iter()
            .filter_map(|it| named(&it.kv, &work(&it.kv).err()?));
        Vec::from_iter(errors)
            .into_iter()
            .next()
            .map_or(Ok(()), Err)
    });
    done.await.map_err(io::Error::other)?
}

/// Checks a whole file, slowly.
async fn scrub(state: &Arc<State>) -> io::Result<()> {
    let (mut next, mut bytes) = (Some(Vec::new()), 0);
    while let Some(from) = next {
        let state = Arc::clone(state);
        let part = spawn_blocking(move || state.kv.check_part(&from, END)).await??;
        sleep(PAUSE.max(Duration::from_secs_f64(
            part.bytes as f64 / BYTES_PER_SECOND,
        )))
        .await;
        (next, bytes) = (part.next, bytes + part.bytes);
    }
    state.kv.note_content(bytes);
    Ok(())
}

impl Database {
    /// Looks after the files, as long as the node runs.
    pub(crate) async fn keep_up(self: Arc<Self>) {
        tokio::join!(self.keep_files(), self.free_space(), self.scrub_files());
    }

    fn undamaged(&self) -> Vec<Arc<State>> {
        let mut states = self.states();
        states.retain(|it| it.kv.damage().is_none());
        states
    }

    async fn keep_files(&self) {
        loop {
            sleep(LOOK).await;
            let mut kept = on_each(self.undamaged(), Kv::keep_file).await;
            if kept.is_err() && self.has_placement() {
                let files = Arc::clone(&self.placing.files);
                drop(spawn_blocking(move || files.create_folder()).await);
                kept = on_each(self.undamaged(), Kv::keep_file).await;
            }
            self.file_errors.set(Chore::Keep, kept.as_ref().err());
        }
    }

    async fn free_space(&self) {
        loop {
            sleep(LOOK).await;
            let is_full = self.disk.why_full().is_some();
            if let Err(error) = on_each(self.undamaged(), move |it| it.compact(is_full)).await {
                tracing::warn!(%error, "cannot free the space of deleted keys; the node tries again");
                sleep(5 * LOOK).await;
            }
        }
    }

    async fn scrub_files(&self) {
        let mut rest = REST;
        loop {
            sleep(rest).await;
            let (start, mut first_error) = (Instant::now(), None);
            for state in self.undamaged() {
                let error = scrub(&state)
                    .await
                    .err()
                    .and_then(|it| named(&state.kv, &it));
                if first_error.is_none() && error.is_some() {
                    first_error = error;
                    self.file_errors.set(Chore::Read, first_error.as_ref());
                }
            }
            self.file_errors.set(Chore::Read, first_error.as_ref());
            rest = REST + REST_FACTOR * start.elapsed();
        }
    }
}
