"""Encodes and decodes messages by the official field lists. It shares no code with the broker or with any client.

A struct is a dict. Encoding ignores fields of other versions, so that one request can be sent in every version.
"""
import io
import struct

FIXED = {"bool": "?", "int8": "b", "int16": ">h", "uint16": ">H", "int32": ">i", "int64": ">q", "float64": ">d", "uuid": "16s"}
# The value is a list of tags with their bytes. They are sent in that order, behind the known ones.
UNKNOWN_TAGS = "unknown tags"


class Length(int):
    """Stands for a text or a list of which only this length is sent, whether the field list allows it or not."""


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def length_format(field, of_array):
    return ">h" if field.type == "string" and not of_array else ">i"


def encode(field, value, is_element=False):
    is_array = field.is_array and not is_element

    def length(number):
        return varint(number + 1) if field.is_flexible else struct.pack(length_format(field, is_array), number)

    if isinstance(value, Length):
        return length(value)
    if value is None:
        assert field.is_nullable, f"{field.name} cannot be null in this version"
        return b"\xff" if field.is_struct and not is_array else length(-1)
    if is_array:
        return length(len(value)) + b"".join(encode(field, element, True) for element in value)
    if field.is_struct:
        return b"\1" * (field.is_nullable and not is_element) + encode_struct(field, value)
    if field.type in FIXED:
        return struct.pack(FIXED[field.type], value)
    data = value.encode() if isinstance(value, str) else value
    return length(len(data)) + data


def encode_struct(of, values):
    assert not (unknown := set(values) - of.names - {UNKNOWN_TAGS}), f"{of.name} has no {unknown}"
    data = b"".join(encode(one, values.get(one.name, one.default())) for one in of.fields if one.tag is None)
    if not of.is_flexible:
        return data
    tagged = {one.tag: encode(one, values[one.name]) for one in of.fields if one.tag is not None and one.name in values}
    tags = sorted(tagged.items()) + values.get(UNKNOWN_TAGS, [])
    return data + varint(len(tags)) + b"".join(varint(tag) + varint(len(value)) + value for tag, value in tags)


class Reader(io.BytesIO):
    """Strict: a null that the field list forbids, an unknown tag and bytes left over are failures."""

    def whole(self, field):
        value = self.value(field)
        assert not self.read(), f"bytes are left after {field.name}"
        return value

    def take(self, count):
        assert len(data := self.read(count)) == count, "the message ends early"
        return data

    def fixed(self, form):
        return struct.unpack(form, self.take(struct.calcsize(form)))[0]

    def varint(self):
        (byte,) = self.take(1)
        return byte if byte < 128 else byte & 127 | self.varint() << 7

    def value(self, field, is_element=False):
        is_array = field.is_array and not is_element
        if field.is_struct and not is_array:
            return None if field.is_nullable and not is_element and self.fixed("b") < 0 else self.struct(field)
        if field.type in FIXED and not is_array:
            return self.fixed(FIXED[field.type])
        length = self.varint() - 1 if field.is_flexible else self.fixed(length_format(field, is_array))
        if length == -1:
            assert field.is_nullable and not is_element, f"{field.name} is null, which this version does not allow"
            return None
        if is_array:
            return [self.value(field, True) for _ in range(length)]
        return self.take(length).decode() if field.type == "string" else self.take(length)

    def struct(self, of):
        values = {one.name: self.value(one) for one in of.fields if one.tag is None}
        tagged = {one.tag: one for one in of.fields}
        for _ in range(self.varint() if of.is_flexible else 0):
            field = tagged[self.varint()]
            values[field.name] = Reader(self.take(self.varint())).whole(field)
        return values
