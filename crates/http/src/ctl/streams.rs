//! The standard output and pipes, which differ between the systems.

pub(super) use self::system::{is_pipe, is_standard_output, standard_output};

#[cfg(unix)]
mod system {
    use std::fs::File;
    use std::io;
    use std::os::fd::AsFd;
    use std::os::unix::fs::{FileTypeExt, MetadataExt};
    use std::path::Path;

    pub(crate) fn standard_output() -> io::Result<File> {
        io::stdout().as_fd().try_clone_to_owned().map(File::from)
    }

    pub(crate) fn is_standard_output(path: &Path) -> bool {
        let both = path
            .metadata()
            .and_then(|named| Ok((named, standard_output()?.metadata()?)));
        let is_same = both.is_ok_and(|(named, own)| {
            (named.dev(), named.ino()) == (own.dev(), own.ino())
                && !own.file_type().is_char_device()
        });
        path == Path::new("-") || is_same
    }

    pub(crate) fn is_pipe(path: &Path) -> bool {
        path.metadata().is_ok_and(|it| it.file_type().is_fifo())
    }
}

#[cfg(windows)]
mod system {
    use std::fs::File;
    use std::io;
    use std::os::windows::io::AsHandle;
    use std::path::Path;

    pub(crate) fn standard_output() -> io::Result<File> {
        io::stdout()
            .as_handle()
            .try_clone_to_owned()
            .map(File::from)
    }

    pub(crate) fn is_standard_output(path: &Path) -> bool {
        path == Path::new("-")
    }

    pub(crate) fn is_pipe(path: &Path) -> bool {
        path.to_string_lossy().starts_with(r"\\.\pipe\")
    }
}
