"""A topic with a share group of the same name."""
import contextlib
from pathlib import Path
from typing import Any, NamedTuple

from harness import installs
from harness.processes import assert_equal, wait_for
from harness.quire import Quire
from moving.side import Settings, Side, wait_until_equal
from oracle.connection import call

GROUP_RESOURCE = 32
DELIVERY_LIMIT = 5
FROM_THE_START = {"share.auto.offset.reset": "earliest"}
REJECTED, AT_THE_LIMIT = "Offset rejected by client.", "Offset delivery count exceeded the threshold."


@installs.installed("sharing/*.java", "clients/java/pom.xml")
def share_classes(folder: Path) -> None:
    installs.compile_java(installs.jars(), folder, "sharing/*.java")


class Letter(NamedTuple):
    offset: int
    cause: str
    deliveries: int
    value: bytes | None


class Queue:
    """The topic has one partition. The group starts at its first record, and has a dead-letter topic."""

    def __init__(self, quire: Quire, name: str, settings: Settings = {}) -> None:
        self.name, self.dead, self.side = name, f"dlq.{name}", Side(quire.address, quire.replicas, quire.folder)
        self.side.create(name)
        self.side.create(self.dead, settings={"errors.deadletterqueue.group.enable": "true"})
        letters = {"errors.deadletterqueue.topic.name": self.dead, "errors.deadletterqueue.copy.record.enable": "true"}
        configure(quire.address, name, {**FROM_THE_START, **letters, **settings})

    def progress(self) -> tuple[int, int] | None:
        """The start offset and the lag, from whichever broker is the coordinator."""
        wanted = dict(GroupId=self.name, Topics=[dict(TopicName=self.name, Partitions=[0])])
        for address in self.side.address.split(","):
            with contextlib.suppress(OSError):
                (group,) = call(address, "DescribeShareGroupOffsets", 1, Groups=[wanted])["Groups"]
                if not group["ErrorCode"]:
                    (partition,) = group["Topics"][0]["Partitions"]
                    return partition["StartOffset"], partition["Lag"]
        return None

    def wait_until_finished(self) -> None:
        wait_until_equal(f"the start offset and lag of {self.name}", self.progress, (*self.side.ends(self.name), 0))

    def letters(self) -> list[Letter]:
        letters = []
        for record in self.side.read(self.dead):
            headers = {name.removeprefix("__dlq.errors."): value.decode() for name, value in record.headers}
            assert_equal([headers[name] for name in ("group", "topic", "partition")], [self.name, self.name, "0"])
            letters.append(Letter(int(headers["offset"]), headers["message"], int(headers["delivery.count"]), record.value))
        return sorted(letters)


def configure(addresses: str, group: str, settings: Settings) -> None:
    """Returns when every broker has the settings."""
    wanted = {name: str(value) for name, value in settings.items()}
    changes = [dict(Name=name, Value=value) for name, value in wanted.items()]
    resource = dict(ResourceType=GROUP_RESOURCE, ResourceName=group, Configs=changes)

    def alter() -> bool:
        (answer,) = call(addresses.split(",")[0], "IncrementalAlterConfigs", 1, Resources=[resource])["Responses"]
        assert not answer["ErrorCode"], answer
        return True

    wait_for(f"the change of {group}", alter)
    for address in addresses.split(","):
        wait_for(f"the settings of {group}", lambda: wanted.items() <= settings_of(address, group).items())


def settings_of(address: str, group: str) -> dict[str, Any]:
    resource = dict(ResourceType=GROUP_RESOURCE, ResourceName=group, ConfigurationKeys=None)
    (answer,) = call(address, "DescribeConfigs", 4, Resources=[resource])["Results"]
    return {entry["Name"]: entry["Value"] for entry in answer["Configs"]}
