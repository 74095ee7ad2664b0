"""Kafka's official field lists, read from the JSON files in the jar of kafka-clients."""
import functools
import json
import re
import zipfile

from harness.installs import jars


@functools.cache
def messages():
    """By name, such as FetchRequest."""
    (jar,) = jars().glob("kafka-clients-*.jar")
    with zipfile.ZipFile(jar) as archive:
        texts = [archive.read(name).decode() for name in archive.namelist() if re.fullmatch(r"common/message/\w+\.json", name)]
    parsed = (json.loads(re.sub(r"(?m)^\s*//.*", "", text)) for text in texts)
    return {message["name"]: message for message in parsed}


@functools.cache
def versions(text):
    if text in (None, "none"):
        return range(0)
    bounds = text.replace("+", "-32767").split("-")
    return range(int(bounds[0]), int(bounds[-1]) + 1)


def api_names():
    return {one["apiKey"]: name.removesuffix("Request") for name, one in messages().items() if one["type"] == "request"}


class Field:
    """A field, or a whole message, as it is in one version."""

    def __init__(self, given, message, version):
        self.name, self.given_default = given["name"], given.get("default")
        self.type, self.is_array = given["type"].removeprefix("[]"), given["type"].startswith("[]")
        self.is_nullable = version in versions(given.get("nullableVersions"))
        self.is_flexible = version in versions(given.get("flexibleVersions", message["flexibleVersions"]))
        self.tag = int(given["tag"]) if version in versions(given.get("taggedVersions")) else None
        shared = {one["name"]: one["fields"] for one in message.get("commonStructs", [])}
        fields = given.get("fields", shared.get(self.type))
        self.is_struct = fields is not None
        self.names = {one["name"] for one in fields or ()}  # of all versions
        self.fields = [Field(one, message, version) for one in fields or () if version in versions(one["versions"])]

    def default(self):
        given = self.given_default
        if given == "null" and self.is_nullable:
            return None
        if self.is_array or self.is_struct:
            return [] if self.is_array else {}
        if self.type == "bool":
            return given in (True, "true")
        if self.type == "string":
            return "" if given in (None, "null") else given
        if self.type in ("uuid", "bytes", "records"):
            return bytes(16 if self.type == "uuid" else 0)
        return int(str(given or 0), 0)


@functools.cache
def layout(name, version):
    return Field(messages()[name], messages()[name], version)
