//! Three hosts of the floor, whose frames travel in memory.

use std::mem;
use std::path::Path;

use almadia_host_bench::{Floor, HOSTS, Outcome};
use bytes::BytesMut;
use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use crate::{Size, Totals, Workload};

pub(crate) struct Floors {
    hosts: Vec<Floor>,
    /// The frames that each host receives in the next step.
    arriving: [BytesMut; HOSTS],
    /// The number of writers on each host that have no unfinished write.
    free_writers: [usize; HOSTS],
    random: Xoshiro256PlusPlus,
    totals: Totals,
}

impl Floors {
    pub(crate) fn start(directory: &Path, size: Size) -> Outcome<Box<dyn Workload>> {
        let open = |me: usize| Floor::open(&directory.join(me.to_string()), me, size.groups);
        let mut floors = Self {
            hosts: (0..HOSTS).map(open).collect::<Outcome<_>>()?,
            arriving: Default::default(),
            free_writers: [0; HOSTS],
            random: Xoshiro256PlusPlus::seed_from_u64(1),
            totals: Totals::default(),
        };
        while floors.open_elections()? > 0 {
            floors.step()?;
        }
        floors.free_writers = [size.writers / HOSTS; HOSTS];
        Ok(Box::new(floors))
    }

    fn open_elections(&mut self) -> Outcome<usize> {
        self.hosts.iter_mut().map(Floor::campaign).sum()
    }
}

impl Workload for Floors {
    fn step(&mut self) -> Outcome {
        for (host, frames) in self.hosts.iter_mut().zip(&mut self.arriving) {
            host.receive(frames)?;
        }
        for (host, free_writers) in self.hosts.iter_mut().zip(&mut self.free_writers) {
            for _ in 0..mem::take(free_writers) {
                host.propose(self.random.random::<u32>() as usize)?;
            }
            *free_writers = host.round(&mut |to, frames| {
                self.totals.add_frames(frames);
                self.arriving[to].extend_from_slice(frames);
                Ok(())
            })?;
            self.totals.writes += *free_writers as u64;
        }
        Ok(())
    }

    fn totals(&self) -> Totals {
        self.totals
    }
}
