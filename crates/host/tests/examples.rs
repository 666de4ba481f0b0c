//! The examples as their users run them, with a process for each host.

mod counter;
mod queue;

use std::time::Duration;

const HOSTS: u16 = 3;
/// Far more than anything here takes, also on a busy machine.
const WAIT_TIMEOUT: Duration = Duration::from_secs(120);
