//! Relays between three processes, which add a delay and limit the bandwidth. They lose nothing and
//! have no slow start.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, mpsc};
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use crate::processes::HOSTS;

/// The bytes per second from each process to each other one. Their connections share this, and take
/// turns.
pub(crate) const BANDWIDTH: u32 = 2 << 20;
const ROUND_TRIP: Duration = Duration::from_millis(50);
const QUEUE_TIME: Duration = Duration::from_millis(10);

pub(crate) struct Links {
    /// The addresses of the relays, which the processes have to advertise.
    pub(crate) addresses: Vec<String>,
    /// The time until which each direction is busy.
    busy_until: Mutex<[[Instant; HOSTS]; HOSTS]>,
}

impl Links {
    /// Starts a relay for each of these addresses.
    pub(crate) fn start(targets: &[String]) -> io::Result<Arc<Self>> {
        let listeners = targets
            .iter()
            .map(|_| TcpListener::bind("127.0.0.1:0"))
            .collect::<io::Result<Vec<_>>>()?;
        let addresses = listeners
            .iter()
            .map(|it| Ok(it.local_addr()?.to_string()))
            .collect::<io::Result<_>>()?;
        let links = Arc::new(Self {
            addresses,
            busy_until: Mutex::new([[Instant::now(); HOSTS]; HOSTS]),
        });
        for (to, listener) in listeners.into_iter().enumerate() {
            let (links, target) = (Arc::clone(&links), targets[to].clone());
            spawn(move || {
                for caller in listener.incoming().flatten() {
                    let (links, target) = (Arc::clone(&links), target.clone());
                    spawn(move || links.connect(caller, to, &target));
                }
            });
        }
        Ok(links)
    }

    /// Lets nothing pass for this time.
    pub(crate) fn interrupt(&self, time: Duration) {
        *self.busy_until.lock().expect("no relay panics") = [[Instant::now() + time; HOSTS]; HOSTS];
    }

    fn connect(self: Arc<Self>, caller: TcpStream, to: usize, target: &str) -> io::Result<()> {
        // The first message of both programs contains the address of its sender.
        let mut first = [0; 2048];
        caller.peek(&mut first)?;
        let first = String::from_utf8_lossy(&first);
        let from = (0..HOSTS)
            .find(|&it| it != to && first.contains(&self.addresses[it]))
            .unwrap_or(to);
        let callee = TcpStream::connect(target)?;
        let (links, source, sink) = (Arc::clone(&self), callee.try_clone()?, caller.try_clone()?);
        spawn(move || links.carry([to, from], source, sink));
        self.carry([from, to], caller, callee)
    }

    fn carry(
        &self,
        [from, to]: [usize; 2],
        mut source: TcpStream,
        mut sink: TcpStream,
    ) -> io::Result<()> {
        sink.set_nodelay(true)?;
        let (sender, packets) = mpsc::channel::<(Instant, Vec<u8>)>();
        spawn(move || {
            for (arrival, bytes) in packets {
                sleep(arrival - Instant::now());
                sink.write_all(&bytes)?;
            }
            sink.shutdown(Shutdown::Both)
        });
        let mut buffer = [0; 8 << 10];
        while let length @ 1.. = source.read(&mut buffer)? {
            let mut busy_until = self.busy_until.lock().expect("no relay panics");
            let sent = busy_until[from][to].max(Instant::now())
                + Duration::from_secs(length as u64) / BANDWIDTH;
            busy_until[from][to] = sent;
            drop(busy_until);
            sender
                .send((sent + ROUND_TRIP / 2, buffer[..length].to_vec()))
                .map_err(io::Error::other)?;
            sleep((sent - Instant::now()).saturating_sub(QUEUE_TIME));
        }
        Ok(())
    }
}
