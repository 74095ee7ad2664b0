//! Connects a coordinator to its partition. A load takes these steps:
//!
//! ```text
//!  Load ──► Drain ──► Drained at an end ──► that end is committed ──► Read
//! ```

use quire_protocol::{ErrorCode, LeaderEpoch, Offset};

use super::coordinator::Coordinator;
use super::machine::{Action, AppendSerial, Input, KeyValue, LoadId, Now, Reply, RequestId, StateMachine};
use crate::Random;

/// The state of a partition that this broker leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    pub leader_epoch: LeaderEpoch,
    /// Whether enough replicas are in sync for a commit.
    pub has_enough_replicas: bool,
    /// The high watermark, once it covers everything that earlier leaders committed.
    pub committed: Option<Offset>,
}

/// An event that the driver's owner reports.
pub enum Event<M: StateMachine> {
    /// A request, the topics, the time, or a result of [`Command::Read`].
    Input(Input<M::Request, M::Topics>),
    /// The partition's state; `None` if this broker does not lead it. Cheap to repeat.
    Partition(Option<Leadership>),
    /// The outcome of [`Command::Append`]: committed, or the error of the partition.
    Appended(AppendSerial, Result<(), ErrorCode>),
    /// [`Command::Drain`] is done, and this is the log end offset afterwards.
    Drained(LoadId, Offset),
}

/// I/O that the driver's owner must perform.
#[derive(Debug)]
pub enum Command<M: StateMachine> {
    /// Append one batch. All appends between two drains go through one produce stream.
    Append {
        /// The leader epoch of the stream.
        leader_epoch: LeaderEpoch,
        /// Identifies the append.
        serial: AppendSerial,
        /// The records to append; never empty.
        records: Vec<KeyValue>,
    },
    /// Stop reading, close the produce stream, and wait until none of its batches can enter the log any more.
    Drain(LoadId),
    /// Read the log below this offset. Report [`Input::Loaded`] for each piece, then [`Input::LoadEnd`] or [`Input::Unreadable`].
    Read(LoadId, Offset),
    /// Send the response to a request.
    Respond(RequestId, Reply<M>),
    /// Report an event to the operator.
    Notice(M::Notice),
}

/// Translates between a partition and its [`Coordinator`].
#[derive(Debug)]
pub struct Driver<M: StateMachine> {
    coordinator: Coordinator<M>,
    leadership: Option<Leadership>,
    /// The load whose reading has not started, with the log's end once it is drained.
    load: Option<(LoadId, Option<Offset>)>,
}

impl<M: StateMachine> Driver<M> {
    /// Creates the driver of a broker that does not lead.
    pub fn new(machine: M) -> Driver<M> {
        Driver { coordinator: Coordinator::new(machine), leadership: None, load: None }
    }

    pub fn coordinator(&self) -> &Coordinator<M> {
        &self.coordinator
    }

    /// Handles an event. The owner carries out the commands in order.
    pub fn handle(&mut self, now: Now, event: Event<M>, random: &mut dyn Random) -> Vec<Command<M>> {
        let mut actions = Vec::new();
        let mut give = |input| self.coordinator.handle(now, input, random, &mut actions);
        match event {
            Event::Input(input) => give(input),
            Event::Partition(leadership) => {
                let role = |led: Leadership| (led.leader_epoch, led.has_enough_replicas);
                let before = std::mem::replace(&mut self.leadership, leadership);
                match leadership.map(role) {
                    same if same == before.map(role) => {}
                    Some((leader_epoch, are_enough)) => {
                        give(Input::BecameLeader(leader_epoch));
                        give(Input::Replicas { are_enough });
                    }
                    None => give(Input::BecameFollower),
                }
            }
            Event::Appended(serial, Ok(())) => give(Input::Committed(serial)),
            // A partition returns these errors before it appends anything.
            Event::Appended(serial, Err(code @ (ErrorCode::NotEnoughReplicas | ErrorCode::DiskFull))) => {
                give(Input::Rejected { serial, code });
            }
            Event::Appended(serial, Err(_)) => give(Input::Failed(serial)),
            Event::Drained(load, end) => {
                if self.load == Some((load, None)) {
                    self.load = Some((load, Some(end)));
                }
            }
        }
        let mut commands: Vec<_> = actions.into_iter().map(|action| self.translate_action(action)).collect();
        commands.extend(self.start_reading());
        commands
    }

    fn translate_action(&mut self, action: Action<Reply<M>, M::Notice>) -> Command<M> {
        match action {
            Action::Load(load) => {
                self.load = Some((load, None));
                Command::Drain(load)
            }
            Action::Append { leader_epoch, serial, records } => {
                Command::Append { leader_epoch, serial, records }
            }
            // Committing a no-op record proves leadership.
            Action::Confirm { leader_epoch, serial } => {
                Command::Append { leader_epoch, serial, records: vec![(M::NO_OP_KEY.into(), None)] }
            }
            Action::Respond { id, result } => Command::Respond(id, result),
            Action::Notice(notice) => Command::Notice(notice),
        }
    }

    /// Starts reading once the whole log is committed, if the load's leader epoch is still current.
    fn start_reading(&mut self) -> Option<Command<M>> {
        let (load, Some(end)) = self.load? else { return None };
        let leadership = self.leadership.filter(|led| led.leader_epoch == load.leader_epoch)?;
        if leadership.committed? < end {
            return None;
        }
        self.load = None;
        Some(Command::Read(load, end))
    }
}
