//! The token that a server creates for its operators if the settings name none.
//!
//! Invariant: the server accepts this token only from a file that no other user can read or write.
//! All servers of a user share the file, so `almadiactl` finds it without knowing their settings.

use std::io::{self, Write};
use std::path::Path;

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use ring::rand::{SecureRandom, SystemRandom};
use tempfile::NamedTempFile;

use crate::error::Error;
use crate::files::{failure, own_token_file, read_tokens};

/// Returns the tokens in this file, or in the default one. Creates the file if it is missing.
pub(super) fn read(file: Option<&Path>) -> Result<Vec<String>, Error> {
    let remedy = "Set `own_token_file` to a path in a folder that this user can write";
    let file = file.map(Path::to_owned).or_else(own_token_file);
    let file = file.ok_or_else(|| Error::invalid(format!("this user has no home. {remedy}")))?;
    if !file.exists() {
        let failed = |it| failure(&file, format!("it cannot be created: {it}. {remedy}"));
        create(&file).map_err(|it| failed(it.kind()))?;
    }
    #[cfg(unix)]
    check_privacy(&file)?;
    read_tokens(&file)
}

/// Several hosts can start together. The first one wins, and none sees an incomplete file.
fn create(file: &Path) -> io::Result<()> {
    let mut secret = [0; 24];
    let filled = SystemRandom::new().fill(&mut secret);
    filled.map_err(|_| io::Error::other("the system has no random numbers"))?;
    // A temporary file has the mode 0600 from its beginning.
    let mut new = NamedTempFile::new_in(file.parent().unwrap_or(file))?;
    writeln!(new, "{}", BASE64_URL_SAFE_NO_PAD.encode(secret))?;
    almadia_host::log::File::sync(new.as_file())?;
    match new.persist_noclobber(file) {
        Err(it) if it.error.kind() != io::ErrorKind::AlreadyExists => Err(it.error),
        Ok(_) | Err(_) => Ok(()),
    }
}

#[cfg(unix)]
fn check_privacy(file: &Path) -> Result<(), Error> {
    use std::os::unix::fs::MetadataExt;
    let found = file.metadata().map_err(|it| failure(file, it))?;
    let is_shared = found.mode() & 0o077 != 0;
    if is_shared || found.uid() != rustix::process::geteuid().as_raw() {
        let text = "other users have access to it. Delete it, and the server creates a new one";
        return Err(failure(file, text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[test]
    fn hosts_that_start_together_get_the_same_token() {
        let folder = tempfile::tempdir().unwrap();
        let [file, other] = ["token", "other"].map(|it| folder.path().join(it));
        let tokens = thread::scope(|scope| {
            let hosts = [(); 8].map(|()| scope.spawn(|| read(Some(&file)).unwrap()));
            hosts.map(|it| it.join().unwrap())
        });
        assert!(tokens.iter().all(|it| *it == tokens[0]));
        assert_eq!(folder.path().read_dir().unwrap().count(), 1);
        assert_ne!(read(Some(&other)).unwrap(), tokens[0]);
    }

    #[test]
    #[cfg(unix)]
    fn a_file_that_others_can_read_is_not_used() {
        use std::os::unix::fs::PermissionsExt;
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("token");
        read(Some(&file)).unwrap();
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        std::fs::set_permissions(&file, PermissionsExt::from_mode(0o640)).unwrap();
        let refusal = read(Some(&file)).unwrap_err();
        assert!(refusal.to_string().contains("Delete it"), "{refusal}");
    }
}
