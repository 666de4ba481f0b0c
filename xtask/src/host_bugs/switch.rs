// A part of `planted.rs` in `crates/host` and `crates/wal`, in builds with `--cfg almadia_planted`.

/// Returns whether the variable `ALMADIA_FAULT` names this fault.
pub(crate) fn is_on(fault: Fault) -> bool {
    use std::sync::OnceLock;

    static ON: [OnceLock<bool>; 256] = [const { OnceLock::new() }; 256];
    let is_named = || std::env::var("ALMADIA_FAULT").is_ok_and(|it| it == format!("{fault:?}"));
    *ON[fault as usize].get_or_init(is_named)
}
