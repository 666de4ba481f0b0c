//! Limits the queries that one group answers at the same time. The size of an answer is unknown
//! until it has taken its memory.

use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;

use tokio::sync::Semaphore;

use crate::error::Error;

const TURNS: u32 = 64;
/// After an answer of this size, a query takes one more turn.
const TURN_BYTES: usize = 256 << 10;

pub(super) struct Turns {
    free: Semaphore,
    /// The turns for the next query. The number falls slowly, because small and large answers can
    /// alternate.
    needed: AtomicU32,
}

impl Turns {
    pub(super) const fn new() -> Self {
        Self {
            free: Semaphore::const_new(TURNS as usize),
            needed: AtomicU32::new(1),
        }
    }

    pub(super) async fn take<T: AsRef<[u8]>>(
        &self,
        query: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        // A query that has waited must see the size of the answers since then.
        let _first = self.free.acquire().await;
        let further = self.needed.load(Relaxed) - 1;
        let _turns = match self.free.try_acquire_many(further) {
            Ok(turns) => Ok(turns),
            Err(_) => {
                drop(_first);
                self.free.acquire_many(further + 1).await
            }
        };
        let answer = query.await?;
        let own = (answer.as_ref().len() / TURN_BYTES).min(TURNS as usize - 1) as u32 + 1;
        let needed = own.max(self.needed.load(Relaxed) - 1);
        self.needed.store(needed, Relaxed);
        Ok(answer)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::future::join_all;

    use super::*;

    #[tokio::test]
    async fn few_large_answers_exist_at_the_same_time() {
        let (turns, running) = (Turns::new(), Cell::new(0));
        let most_at_once = async |bytes: usize| {
            let most = Cell::new(0);
            let ask = async || {
                running.set(running.get() + 1);
                tokio::task::yield_now().await;
                most.set(most.get().max(running.replace(running.get() - 1)));
                Ok(vec![0_u8; bytes])
            };
            join_all((0..200).map(|_| async { turns.take(ask()).await.map(drop) })).await;
            most.get()
        };
        assert_eq!(most_at_once(10).await, TURNS);
        most_at_once(4 << 20).await;
        assert_eq!(most_at_once(4 << 20).await, 3);
        most_at_once(10).await;
        assert_eq!(most_at_once(10).await, TURNS);
    }
}
