//! The settings in the formats 1 to 8, whose calls `lenient.rs` replays.

use almadia::{Applied, ConfState, Config, ConfigBuilder, ConfigError, LogId};

/// The last format whose nodes were lenient.
pub(super) const LAST_LENIENT_VERSION: u32 = 8;

/// Cancels the factor by which a node multiplies its seed.
const INVERSE_SEED_FACTOR: u64 = 0xf1de_83e1_9937_733d;

/// The recorded settings of a lenient node.
#[derive(Clone, Debug)]
pub(super) struct LenientSettings {
    builder: ConfigBuilder,
    pub(super) applied: LogId,
    /// Whether `ready` stopped a node whose state machine was behind the start of its log.
    pub(super) halts_behind_log: bool,
}

impl LenientSettings {
    pub(super) fn new(
        builder: ConfigBuilder,
        applied: LogId,
        halts_behind_log: bool,
    ) -> Result<Self, ConfigError> {
        let seed = builder.clone().build()?.seed();
        let builder = builder.seed(seed.wrapping_mul(INVERSE_SEED_FACTOR));
        Ok(Self {
            builder: builder.reads_wait_for_apply(false),
            applied,
            halts_behind_log,
        })
    }

    pub(super) fn config(&self, applied: LogId, members: ConfState) -> Result<Config, ConfigError> {
        let applied = Applied::from_parts_unchecked(applied, members);
        self.builder.clone().applied(applied).build()
    }
}
