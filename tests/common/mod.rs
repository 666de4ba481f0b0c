//! What several modules of tests share. Other packages and the fuzz targets include single files.

pub(crate) mod draw;
pub(crate) mod faults;
pub(crate) mod messages;
pub(crate) mod nodes;
pub(crate) mod pages;
pub(crate) mod programs;
pub(crate) mod random;
