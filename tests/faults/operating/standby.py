"""Two clusters that swap their roles by the steps of docs/standby.md."""
import json
import time
from dataclasses import dataclass, field, replace
from pathlib import Path
from random import Random
from typing import NamedTuple

from harness.processes import Process

from . import audit, job
from .audit import lasting, summarize
from .chores.brokers import until_success
from .cluster import LinkedCluster
from .ledger import Stored
from .terminal import Terminal
from .topic import Topic, in_parallel

Contents = dict[str, list[Stored]]
# The committed offset of each group and partition.
Offsets = dict[tuple[str, int], int]


class Site(NamedTuple):
    """The other cluster's source has this name."""

    name: str
    cluster: LinkedCluster
    terminal: Terminal

    def read_all(self) -> Contents:
        names = list(self.terminal.topic_ids())
        return dict(zip(names, in_parallel(self.terminal.read, names)))

    def auditors(self) -> set[str]:
        return {row["name"] for row in self.terminal.query("group", "list") if row["name"].startswith("auditor")}


@dataclass
class Pair:
    active: Site
    standby: Site
    topics: list[Topic]
    random: Random
    # Topics without services.
    reports: list[str] = field(default_factory=list)
    # A group without members, which the operator replaces with the reports.
    auditor: str = ""
    # These describe the last failover.
    promoted_ids: dict[str, str] = field(default_factory=dict)
    lost: Contents = field(default_factory=dict)

    def find(self, text: str) -> None:
        self.active.terminal.transcript.find(text)

    def set_up(self) -> None:
        terminal = self.active.terminal
        in_parallel(lambda name: terminal.must("topic", "create", name, "--partitions", 2, "--if-not-exists"), job.TOPICS)
        self.change_reports()
        self.archive()
        self.standby.terminal.must("mirror", "start", self.active.name, "--all")
        for topic in self.topics:
            topic.standby = self.standby.terminal

    def archive(self) -> None:
        """Mirrors do not copy this setting."""
        for name in (self.topics[0].name, job.OUTPUTS[0]):
            self.active.terminal.must("topic", "alter", name, "--config", "remote.storage.enable=true")

    def change_reports(self) -> None:
        """Deletes or purges the topics without services, and creates one of them again and a new one. Also replaces a group."""
        terminal = self.active.terminal
        new = self.topics[0].new_name("report")
        if self.reports:
            terminal.must("topic", "delete", *self.reports, "--if-exists", "--yes", *self.random.choice([(), ("--purge",)]))
            terminal.must("group", "delete", self.auditor, "--yes", has_happened=lambda: not self.active.auditors())
        self.auditor = self.topics[0].new_name("auditor")
        terminal.must("group", "reset", self.auditor, "--topic", job.INPUT, "--to", "end")
        self.reports = [self.random.choice(self.reports), new] if self.reports else [new]

        for name in self.reports:
            terminal.must("topic", "create", name, "--partitions", 1, "--if-not-exists")
            terminal.must("produce", name, new)

    def check_following(self) -> Contents:
        """The standby gets the topics, records and offsets without a command. Returns the records that it has for certain."""
        contents = self.active.read_all()
        uncopied = set(contents)

        def different() -> set[str]:
            self.accept_trims()
            names = self.standby.terminal.topic_ids().keys()
            for name in uncopied & names:
                # The standby can delete the topic at any time.
                rows = self.standby.terminal.execute("consume", name, "--no-follow", "--json").rows
                if set(contents[name]) <= set(map(Stored.of, rows)):
                    uncopied.remove(name)
            return uncopied | (names - contents.keys())

        if names := lasting(different):
            self.standby.terminal.run("mirror", "status")
            self.find(f"{self.standby.name} does not follow the topics {sorted(names)}")
            self.copy_again(names)
        self.standby.terminal.must("mirror", "status", "--wait", "--timeout", "2m")
        self.check_offsets_follow()
        return contents

    def check_offsets_follow(self) -> None:
        earlier = self.offsets(self.active)

        def different() -> list[tuple[str, int]]:
            copied = self.offsets(self.standby)
            later = self.offsets(self.active)
            return [key for key, offset in later.items() if not min(earlier.get(key, -1), offset) <= copied.get(key, -1) <= offset]

        if keys := lasting(different):
            self.find(f"{self.standby.name} does not follow the offsets of {keys}")
        if names := lasting(lambda: self.standby.auditors() ^ {self.auditor}):
            self.find(f"{self.standby.name} lacks or keeps the groups {sorted(names)}")

    def accept_trims(self) -> None:
        """A trim can overtake the copy, which then halts."""
        for topic in self.topics:
            if topic.ledger.trims and "--accept-gap" in self.standby.terminal.execute("mirror", "status", topic.name).text:
                self.standby.terminal.must("mirror", "start", self.active.name, topic.name, "--accept-gap")

    def copy_again(self, names: set[str]) -> None:
        terminal = self.standby.terminal
        for name in sorted(names & terminal.topic_ids().keys()):
            terminal.must("topic", "alter", name, "--config", "deletion.protection.enable=false")
            terminal.must("topic", "delete", name, "--purge", "--if-exists", "--yes")
        terminal.must("mirror", "start", self.active.name, "--all")

    def fail_over_as_planned(self, running_job: Process) -> None:
        """The promotion loses nothing, not even the topics of the last second."""
        self.check_following()
        in_parallel(lambda topic: topic.for_each(topic.groups, topic.stop), self.topics)
        self.kill_services()
        job.stop(running_job)
        self.change_reports()

        terminal = self.standby.terminal
        command = ("mirror", "promote", "--all", "--timeout", "2m")
        self.maybe_interrupt(*command)
        try:
            terminal.must(*command)
        except AssertionError as error:
            self.find(str(error))
            self.check_following()
            terminal.must(*command)

        old, new = self.active.read_all(), self.standby.read_all()
        if names := [name for name in old | new if old.get(name) != new.get(name)]:
            self.find(f"the planned promotion of {self.standby.name} leaves {names} behind or stale")
        if offsets := self.offsets(self.active).items() - self.offsets(self.standby).items():
            self.find(f"the planned promotion of {self.standby.name} loses the offsets {sorted(offsets)}")
        self.lost = {}
        self.swap()

    def fail_over_by_force(self, running_job: Process) -> None:
        """The promotion loses only records that the standby had not served."""
        self.change_reports()
        checked_at = time.monotonic()
        served = self.check_following()
        self.lose_cluster()
        self.kill_services()
        running_job.kill()

        command = ("mirror", "promote", "--all", "--force", "--yes")
        self.maybe_interrupt(*command)
        self.standby.terminal.must(*command)
        kept = self.standby.read_all()
        assert kept.keys() == served.keys(), f"the forced promotion has changed the topics {sorted(kept.keys() ^ served.keys())}"
        for name, records in served.items():
            if dropped := sorted(set(records) - set(kept[name])):
                self.find(f"the forced promotion has dropped {summarize(dropped)} of {name}, which the standby had served")

        self.lost = {topic.name: topic.ledger.lose(kept[topic.name], since=checked_at) for topic in self.topics}
        self.swap()

    def lose_cluster(self) -> None:
        """The link fails first, so that the standby lacks records. The bucket may have them."""
        name, cluster, terminal = self.active
        terminal.transcript.note(f"the link to {name} fails")
        cluster.link.cut()
        in_parallel(Topic.burst, self.topics)
        if self.random.random() < 0.7:
            terminal.must("archive", "checkpoint")
        terminal.transcript.note(f"all brokers of {name} get SIGKILL")
        cluster.kill_all()

    def swap(self) -> None:
        self.active, self.standby = self.standby, self.active
        terminal = self.active.terminal
        self.promoted_ids = terminal.topic_ids()
        self.check_job()
        self.archive()

        for topic in self.topics:
            topic.cluster = self.active.cluster
            topic.terminal = terminal
            topic.standby = None
            for group, committed in audit.all_committed_offsets(topic).items():
                topic.ledger.groups[group].fail_over(committed)
            # A chore expects only its own deletions.
            for id in terminal.deleted_ids(topic.name):
                terminal.must("topic", "delete", id, "--purge", "--if-exists", "--yes")
        for service in self.topics[0].producers:
            service.launch(self.active.cluster)

    def bring_back(self) -> None:
        """Every topic returns, unless a chore has purged or renamed it meanwhile."""
        self.change_reports()
        name, cluster, terminal = self.standby
        terminal.transcript.note(f"{name} returns")
        cluster.link.restore()
        cluster.heal()
        for topic in self.topics:
            if terminal.describe(topic.name)["config"].get("deletion.protection.enable") == "true":
                terminal.must("topic", "alter", topic.name, "--config", "deletion.protection.enable=false")

        folder = cluster.folder / self.topics[0].new_name("lost")
        command = ("mirror", "return", self.active.name, "--all", "--save", folder, "--yes", "--json")
        self.maybe_interrupt(*command)
        result = terminal.may(*command)
        assert result.rows, str(result)

        ids = self.active.terminal.topic_ids()
        replaced = {topic.name for topic in self.topics if ids[topic.name] != self.promoted_ids[topic.name]}
        refused = {row["topic"]: row["error"] for row in result.rows if row["error"]}
        for unexpected in sorted(refused.keys() - replaced):
            self.find(f"{unexpected} cannot return to {name}: {refused[unexpected]}")
        if refused:
            self.copy_again(set(refused))

        for topic in self.topics:
            topic.standby = terminal
            if topic.name not in replaced | refused.keys():
                self.add_saved_records(topic, folder)

    def add_saved_records(self, topic: Topic, folder: Path) -> None:
        """The return has saved every lost record, and the manual's command appends them."""
        # After an interruption, the last file is the complete one.
        files = sorted([*folder.glob(f"{topic.name}.ndjson"), *folder.glob(f"{topic.name}~*.ndjson")])
        saved = {json.loads(line)["value"] for line in files[-1].read_text().splitlines()} if files else set()
        if unsaved := [record for record in self.lost.get(topic.name, []) if record.value not in saved]:
            self.find(f"the return has not saved {summarize(unsaved)} of {topic.name}")

        if saved:
            topic.ledger.copied_values |= saved
            assert self.lost, f"the return after a planned promotion has saved {sorted(saved)[:3]} of {topic.name}"
            result = topic.terminal.must("produce", topic.name, "--input", "ndjson", "--keep-partitions", "--file", files[-1])
            missing = lasting(lambda: saved - {record.value for record in topic.terminal.read(topic.name)})
            assert not missing, f"{topic.name} lacks {sorted(missing)[:3]}, although {result}"

    def finish(self, running_job: Process) -> None:
        job.stop(running_job)
        self.check_job()
        self.change_reports()
        self.check_following()
        self.standby.terminal.must("mirror", "compare", "--config", self.standby.cluster.folder / "1.toml")
        until_success(replace(self.topics[0], terminal=self.standby.terminal), "cluster", "status")

    def check_job(self) -> None:
        if difference := lasting(lambda: job.inexact_output(self.active.terminal)):
            self.find(f"on {self.active.name}, {difference}")

    def offsets(self, site: Site) -> Offsets:
        topics = [replace(topic, terminal=site.terminal) for topic in self.topics]
        groups = [group for topic in topics for group in audit.all_committed_offsets(topic).items()]
        return {(name, partition): offset for name, committed in groups for partition, offset in committed.items()}

    def maybe_interrupt(self, *command: object) -> None:
        if self.random.random() < 0.3:
            self.standby.terminal.interrupt(self.random.uniform(0, 4), *command)

    def kill_services(self) -> None:
        for service in self.topics[0].producers:
            service.kill()
