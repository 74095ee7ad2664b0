"""A record, and its JSON forms for the drivers and for the `quire` command."""
import base64
from collections.abc import Iterable
from typing import Any, NamedTuple

Headers = tuple[tuple[str, bytes], ...]


class Record(NamedTuple):
    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    timestamp: int | None = None  # None: the client chooses
    partition: int | None = 0  # None: the client chooses by key
    offset: int | None = None

    def to_driver(self) -> dict[str, Any]:
        key, value = (None if data is None else data.hex() for data in (self.key, self.value))
        headers = [(name, data.hex()) for name, data in self.headers]
        return self._asdict() | {"key": key, "value": value, "headers": headers}

    @staticmethod
    def from_driver(fields: dict[str, Any]) -> Record:
        key, value = (None if fields[name] is None else bytes.fromhex(fields[name]) for name in ("key", "value"))
        headers = tuple((name, bytes.fromhex(data)) for name, data in fields["headers"])
        return Record(**fields)._replace(key=key, value=value, headers=headers)

    def to_native(self) -> dict[str, Any]:
        def field(name: str, data: bytes | None) -> dict[str, Any]:
            return {name: None} if data is None else {f"{name}_base64": base64.b64encode(data).decode()}

        headers = [{"key": name} | field("value", data) for name, data in self.headers]
        return field("key", self.key) | field("value", self.value) | {"headers": headers, "timestamp": self.timestamp}

    @staticmethod
    def from_native(fields: dict[str, Any]) -> Record:
        def data(of: dict[str, Any], name: str) -> Any:
            if name not in of:
                return base64.b64decode(of[f"{name}_base64"])
            return None if of[name] is None else of[name].encode()

        headers = tuple((header["key"], data(header, "value")) for header in fields["headers"])
        place = (fields[name] for name in ("timestamp", "partition", "offset"))
        return Record(data(fields, "key"), data(fields, "value"), headers, *place)


def numbered(start: int, end: int, partitions: int = 1) -> list[Record]:
    """Distinct records, dealt to the partitions in turn."""
    return [Record(b"key %d" % n, b"value %d" % n, partition=n % partitions) for n in range(start, end)]


def contents(records: Iterable[Record]) -> list[tuple[bytes | None, bytes | None, Headers]]:
    return [(record.key, record.value, record.headers) for record in records]


def by_partition(records: Iterable[Record]) -> list[Record]:
    """Keeps the order inside each partition."""
    return sorted(records, key=lambda record: record.partition or 0)
