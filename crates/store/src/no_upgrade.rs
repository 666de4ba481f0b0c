//! Replaces `upgrade.rs` in a program without the feature `format-1`.
//!
//! Owns the error for directories of earlier formats. Their data stay unchanged, so that another
//! program can convert them.

use std::io;
use std::path::Path;

use crate::Failure;
use crate::directory::{NodeDirectory, Plan};
use crate::options::Options;
use crate::server::Served;

fn refusal(path: &Path) -> io::Error {
    io::Error::other(format!(
        "{} has the format of an earlier release, but this program was built without the feature `format-1`; use a \
         program with this feature until the upgrade is complete",
        path.display()
    ))
}

pub(crate) async fn serve_format_1(
    options: &Options,
    _: impl Future<Output = ()>,
) -> Result<Served, Failure> {
    Err(refusal(&options.data).into())
}

pub(crate) fn convert(options: &Options, _: &mut NodeDirectory, _: &Plan) -> Result<(), Failure> {
    Err(refusal(&options.data).into())
}

pub(crate) fn convert_file(path: &Path) -> io::Result<()> {
    Err(refusal(path))
}
