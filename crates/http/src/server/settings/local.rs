//! Three hosts on one machine, as processes of this program.

use std::path::Path;
use std::process::{Child, Command};
use std::{env, fs, io, thread};

use super::{Settings, failed};
use crate::error::Error;
use crate::files::failure;

/// Returns when the processes have ended. Unlike Ctrl-C, SIGTERM reaches only their parent, and
/// they ignore the SIGHUP of a closed terminal.
#[cfg(unix)]
fn kill_at_signal(processes: &mut [Child]) -> io::Result<()> {
    use std::time::Duration;

    use futures_util::FutureExt;
    use tokio::time::timeout;

    use crate::signals;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let mut terminate = signals::terminate()?;
        let mut hang_up = signals::hang_up()?;
        let runs = |it: &mut Child| matches!(it.try_wait(), Ok(None));
        while processes.iter_mut().any(runs) {
            let signal = timeout(Duration::from_millis(200), terminate.recv());
            if signal.await.is_ok() || hang_up.recv().now_or_never().is_some() {
                return processes.iter_mut().try_for_each(Child::kill);
            }
        }
        Ok(())
    })
}

/// Each event of a console reaches all of its processes.
#[cfg(windows)]
fn kill_at_signal(_: &mut [Child]) -> io::Result<()> {
    Ok(())
}

/// Returns the exit code.
pub(super) fn run_three() -> Result<i32, Error> {
    let port = env::var("PORT").map_or(Some(7000), |it| it.trim().parse::<u16>().ok());
    let port = port.filter(|&it| it <= 64_000);
    let port = port.ok_or_else(|| Error::invalid("PORT must be a number up to 64000"))?;
    let cluster = [1, 2, 3].map(|it| format!("127.0.0.1:{}", port + it));
    let mut processes = Vec::new();
    for ((name, listen), http) in ["a", "b", "c"].into_iter().zip(&cluster).zip(port + 1001..) {
        let path = Path::new("data").join(format!("{name}.toml"));
        let text = format!(
            "[host]\nname = \"{name}\"\ndirectory = \"data/{name}\"\nlisten = \"{listen}\"\ncluster = {cluster:?}\n\n\
             [http]\nlisten = \"127.0.0.1:{http}\"\n"
        );
        if !path.exists() {
            let written = fs::create_dir_all("data").and_then(|()| fs::write(&path, text));
            written.map_err(|it| failure(&path, it))?;
        }
        let address = Settings::read(&path)?.http.listen;
        let process = env::current_exe().and_then(|it| Command::new(it).arg(&path).spawn());
        let process = process.map_err(|it| failure(&path, it))?;
        println!(
            "{}: process {}, http://{address}",
            path.display(),
            process.id()
        );
        processes.push(process);
    }
    // The caller can be inside a runtime.
    let waited = thread::scope(|it| it.spawn(|| kill_at_signal(&mut processes)).join());
    waited
        .unwrap_or_else(|it| std::panic::resume_unwind(it))
        .map_err(failed)?;
    let has_failed = |it: &mut Child| !it.wait().is_ok_and(|it| it.success());
    Ok(processes
        .iter_mut()
        .map(has_failed)
        .max()
        .map_or(0, i32::from))
}
