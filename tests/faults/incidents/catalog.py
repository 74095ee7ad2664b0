"""All scenarios by name. Importing this module fails if the manual has a check that no scenario provokes."""
from .faults import FAULTS
from .manual import CHECKS
from .scenario import Scenario
from .scenarios import archive, brokers, certificates, copies, disks, mirrors, network

# Only Rust tests provoke these checks.
NOT_PROVOKED = {
    "segments-running-out",  # It needs 49,152 segments in one partition.
    "partitioners-disagree",  # It needs five minutes. A test of the engine provokes it, in tests/machines/cluster/keys.rs.
    "dead-letters-failing",  # A test of the client provokes it, in client/tests/with_broker/retrying.rs.
    "dead-letters-unchecked",  # It needs a group that a broker of 0.1.3 has configured.
    "dead-letters-without-copies",  # A test of the command line provokes it, in tools/tests/cli/principals.rs.
    "timestamps-refused",  # A test of the command line provokes it, in tools/tests/cli/time_ranges.rs.
}

MODULES = [archive, brokers, certificates, copies, disks, mirrors, network]
SCENARIOS = {name: one for module in MODULES for name, one in vars(module).items() if isinstance(one, Scenario)} | FAULTS

PROVOKED = {check for scenario in SCENARIOS.values() for check in scenario.checks}
assert PROVOKED == set(CHECKS) - NOT_PROVOKED, f"scenarios and docs/monitoring.md differ: {PROVOKED ^ (set(CHECKS) - NOT_PROVOKED)}"
