//! Reports startup progress and stalled threads to health checks and service managers.

use std::fmt;

use tokio::sync::watch;

use crate::watchdog::Watchdog;

/// The phase of a broker's startup and the state of its threads, which `Broker::from_config_on_disk` reports. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct StartProgress {
    phase: watch::Sender<StartPhase>,
    pub watchdog: Watchdog,
}

/// A phase of a broker's startup. `Display` describes it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StartPhase {
    /// It opens its data directory and the metadata log, and joins its cluster if it is new.
    #[default]
    OpeningMetadata,
    /// It waits for the other members of a new cluster, or for its admission to the metadata log.
    Joining,
    /// It opens the logs of its partitions, and recovers those that were not closed cleanly.
    OpeningLogs,
    /// The broker waits to be registered by a controller.
    Registering,
    /// The broker serves clients.
    Serving,
}

impl StartProgress {
    /// The current phase.
    pub fn phase(&self) -> StartPhase {
        *self.phase.borrow()
    }

    /// Describes the thread that has stalled, if one has.
    pub fn find_stall(&self) -> Option<String> {
        self.watchdog.find_stall()
    }

    pub fn set_phase(&self, phase: StartPhase) {
        self.phase.send_replace(phase);
    }
}

impl fmt::Display for StartPhase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            StartPhase::OpeningMetadata => "opening the cluster's metadata",
            StartPhase::Joining => "waiting for the other brokers",
            StartPhase::OpeningLogs => "opening and recovering logs",
            StartPhase::Registering => {
                "waiting for a controller, which needs a majority of the voting brokers"
            }
            StartPhase::Serving => "serving",
        })
    }
}
