//! A state machine without its type, so that the simulator is compiled only once.

use std::any::Any;
use std::io::{self, Read};
use std::sync::Arc;

use almadia_host::host_engine::{EncodingMonitor, ServiceHooks, ServiceSchedule, Timestamp};
use almadia_host::{Command, Machine, Output};
use bytes::Bytes;

/// A state machine of any type.
pub(crate) trait Subject: Send + Sync {
    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: &mut dyn FnMut(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()>;
    fn position(&self) -> io::Result<Option<Bytes>>;
    fn flush(&self) -> io::Result<()>;
    fn local_snapshot(&self) -> io::Result<Box<dyn Read + Send>>;
    fn snapshot(&self, inspection: Arc<EncodingMonitor>) -> io::Result<Box<dyn Read + Send>>;
    fn data_to_verify(&self) -> io::Result<Option<Box<dyn Read + Send>>>;
    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()>;
    fn restore_stream(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()>;
    fn rules(&self) -> Option<ServiceHooks>;
    fn begin_with(&mut self, first_state: &[u8]) -> Result<(), String>;
    fn prepare(
        &mut self,
        command: &Command<'_>,
        timestamp: Option<Timestamp>,
    ) -> Result<(), String>;
    fn schedule(&self) -> ServiceSchedule;
    fn leave_cluster(&mut self);
    fn wants_streams(&self) -> bool;
    fn as_any(&self) -> &dyn Any;
}

impl<M: Machine> Subject for M {
    fn apply(
        &mut self,
        commands: &[Command<'_>],
        finish: &mut dyn FnMut(Vec<Bytes>) -> Bytes,
    ) -> io::Result<()> {
        let mut finish =
            |results: Vec<M::Output>| finish(results.into_iter().map(Output::into_bytes).collect());
        if M::HAS_DISK {
            return self.apply_all(commands, finish);
        }
        finish(
            commands
                .iter()
                .filter_map(|it| self.apply_now(it))
                .collect(),
        );
        Ok(())
    }

    fn position(&self) -> io::Result<Option<Bytes>> {
        self.stored_position()
    }

    fn flush(&self) -> io::Result<()> {
        self.make_durable()
    }

    fn local_snapshot(&self) -> io::Result<Box<dyn Read + Send>> {
        self.save_local()
    }

    fn snapshot(&self, inspection: Arc<EncodingMonitor>) -> io::Result<Box<dyn Read + Send>> {
        self.save_inspected(inspection)
    }

    fn data_to_verify(&self) -> io::Result<Option<Box<dyn Read + Send>>> {
        self.chosen_data(false)
    }

    fn restore(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.load(from, position)
    }

    fn restore_stream(&mut self, from: &mut dyn Read, position: &[u8]) -> io::Result<()> {
        self.load_stream(from, position)
    }

    fn rules(&self) -> Option<ServiceHooks> {
        Machine::rules(self)
    }

    fn begin_with(&mut self, first_state: &[u8]) -> Result<(), String> {
        Machine::begin_with(self, first_state)
    }

    fn prepare(
        &mut self,
        command: &Command<'_>,
        timestamp: Option<Timestamp>,
    ) -> Result<(), String> {
        Machine::prepare(self, command, timestamp)
    }

    fn schedule(&self) -> ServiceSchedule {
        Machine::agenda(self)
    }

    fn leave_cluster(&mut self) {
        Machine::leave_cluster(self);
    }

    fn wants_streams(&self) -> bool {
        Machine::wants_streams(self)
    }

    fn as_any(&self) -> &dyn Any {
        self
    }
}

impl dyn Subject {
    /// Returns the bytes that are the same on equal replicas.
    pub(super) fn content(&self) -> io::Result<Vec<u8>> {
        let (chosen, mut content) = (self.data_to_verify()?, Vec::new());
        chosen
            .map_or_else(|| self.snapshot(Arc::default()), Ok)?
            .read_to_end(&mut content)?;
        Ok(content)
    }
}
