"""Record batches for raw requests."""
import struct

from .codec import varint

TIME = 1_357_000_000_000


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc ^ 0xFFFFFFFF


def signed(number):
    return varint(number << 1 ^ number >> 63)


def sized(data):
    return signed(len(data)) + data


def batch(times=(0,), value=b"value", producer=-1, epoch=-1, sequence=-1, attributes=0):
    """One record for each of `times`, which are milliseconds after TIME."""
    records = b"".join(
        sized(b"\0" + signed(time - times[0]) + signed(index) + sized(b"key") + sized(value) + signed(0))
        for index, time in enumerate(times)
    )
    first, latest, count = TIME + times[0], TIME + max(times), len(times)
    checked = struct.pack(">hiqqqhii", attributes, count - 1, first, latest, producer, epoch, sequence, count) + records
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def split(data):
    """The whole batches of a fetch. A broker may append part of another one, which clients drop."""
    while len(data) >= (end := 12 + int.from_bytes(data[8:12], "big")):
        offset, _, epoch = struct.unpack_from(">qii", data)
        yield {"BaseOffset": offset, "LeaderEpoch": epoch, "Bytes": data[16:end]}
        data = data[end:]
