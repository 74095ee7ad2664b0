"""What is inside a record batch: unusual batches that must be accepted, and malformed ones that must be refused."""
import gzip
import struct
from collections.abc import Sequence

from ..batches import TIME, crc32c, signed
from ..compression import (
    LZ4_BLOCK_CHECKSUMS,
    LZ4_CONTENT_CHECKSUM,
    LZ4_CONTENT_SIZE,
    LZ4_INDEPENDENT,
    SKIPPABLE_FRAME,
    lz4,
    snappy_block,
    xerial,
    xxh32,
    zstd,
)
from ..dialogue import Dialogue
from .records import Log, new_log

GZIP, SNAPPY, LZ4, ZSTD = 1, 2, 3, 4
APPEND_TIME, CONTROL, DELETE_HORIZON = 0x08, 0x20, 0x40
ZSTD_FROM_PRODUCE, ZSTD_FROM_FETCH, MAX_TIMESTAMP_FROM_LIST_OFFSETS = 7, 10, 7
MIB = 1 << 20


def field(data: bytes | None) -> bytes:
    return bytes(signed(-1) if data is None else signed(len(data)) + data)


def record(
    delta: int = 0, time: int = 0, key: bytes | None = b"k", headers: Sequence[tuple[bytes | None, bytes | None]] = ()
) -> bytes:
    tail = signed(len(headers)) + b"".join(field(name) + field(value) for name, value in headers)
    return field(b"\0" + signed(time) + signed(delta) + field(key) + field(b"v") + tail)


def batch(
    body: bytes,
    count: int = 1,
    attributes: int = 0,
    *,
    last_delta: int | None = None,
    times: tuple[int, int] = (TIME, TIME),
    producer: tuple[int, int, int] = (-1, -1, -1),
) -> bytes:
    last_delta = count - 1 if last_delta is None else last_delta
    checked = struct.pack(">hiqqqhii", attributes, last_delta, *times, *producer, count) + body
    return struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked


def zipped(data: bytes) -> bytes:
    return gzip.compress(data, mtime=0)


def zeros(count: int, size: int) -> bytes:
    """Records whose values are `size` zeros."""
    pieces: list[bytes | int] = []
    for delta in range(count):
        head = b"\0\0" + signed(delta) + field(b"k") + signed(size)
        pieces += [signed(len(head) + size + 1) + head, size + 1]
    return batch(zstd(*pieces), count, ZSTD)


ONE, A, B = record(), record(0), record(1)
THREE = A + B + record(2)
# Attributes, timestamp delta and offset delta; key, value and count of headers.
HEAD, TAIL = b"\0\0\0", field(b"k") + field(b"v") + b"\0"

UNUSUAL = {
    "1025 headers": batch(record(headers=[(b"retry", b"")] * 1025)),
    "header name in Latin-1": batch(record(headers=[(b"gr\xf6\xdfe", b"1")])),
    "empty header name": batch(record(headers=[(b"", None)])),
    "record attributes": batch(field(b"\xff\0\0" + TAIL)),
    "padded varints": batch(field(b"\0" + b"\x80" * 9 + b"\0" + b"\x80" * 4 + b"\0" + TAIL)),
    "varint with excess bits": batch(field(b"\0\0" + b"\x80" * 4 + b"\x70" + TAIL)),
    "lengths below -1": batch(field(HEAD + signed(-2) + signed(-9) + signed(1) + field(b"h") + signed(-3))),
    "no timestamps": batch(ONE, times=(-1, -1)),
    "gzip members": batch(zipped(A[:3]) + zipped(b"") + zipped(A[3:] + B), 2, GZIP),
    "bytes behind gzip": batch(zipped(ONE) + b"neither gzip nor short, but some more bytes", 1, GZIP),
    "raw snappy": batch(snappy_block(ONE), 1, SNAPPY),
    "snappy blocks": batch(xerial(A[:3], A[3:] + B), 2, SNAPPY),
    "snappy streams": batch(xerial(A) + xerial(B), 2, SNAPPY),
    "snappy version 0": batch(xerial(ONE, version=0), 1, SNAPPY),
    "bytes behind snappy": batch(xerial(ONE) + b"end", 1, SNAPPY),
    "lz4 blocks": batch(lz4(A[:3], A[3:] + B, block_size=7), 2, LZ4),
    "lz4 empty last block": batch(lz4(A, B, b""), 2, LZ4),
    "lz4 checksums": batch(
        lz4(ONE, flags=LZ4_INDEPENDENT | LZ4_BLOCK_CHECKSUMS | LZ4_CONTENT_SIZE | LZ4_CONTENT_CHECKSUM, content_size=len(ONE))
        + struct.pack("<I", xxh32(ONE)), 1, LZ4,
    ),
    "bytes behind lz4": batch(lz4(ONE) + lz4(B), 1, LZ4),
    "bytes behind the batch": batch(ONE) + b"end",
    "part of a second batch": batch(ONE) + batch(ONE)[:-1],
}
UNUSUAL_ZSTD = {
    "zstd frames": batch(zstd(A[:3]) + SKIPPABLE_FRAME + zstd(A[3:] + B), 2, ZSTD),
    "zstd window of 128 MiB": batch(zstd(ONE, window_log=27), 1, ZSTD),
    "70 MiB of records": zeros(70, MIB),
    "zstd window of 256 MiB": batch(zstd(ONE, window_log=28), 1, ZSTD),
    "bytes behind zstd": batch(zstd(ONE) + b"no frame", 1, ZSTD),
    "zstd cut short": batch(zstd(ONE, b"x")[:-4], 1, ZSTD),
    "false zstd": batch(ONE, 1, ZSTD),
}
# Kafka stores these as they are. Quire repairs them, so only the answers are compared.
REPAIRED = {
    "unknown attributes": batch(ONE, attributes=0x7F80),
    "delete horizon": batch(ONE, attributes=DELETE_HORIZON),
    "append time": batch(ONE, attributes=APPEND_TIME),
    "producer id -2": batch(ONE, producer=(-2, 0, 0)),
    "one offset thrice": batch(ONE * 3, 3),
    "offsets with gaps": batch(record(-1) + record(7), 2),
}
MALFORMED_RECORDS = {
    "no records": (b"\xff" * 30, 1),
    "nothing": (b"", 1),
    "fewer records than counted": (ONE, 3),
    "more records than counted": (THREE, 1),
    "byte behind the records": (ONE + b"\0", 1),
    "record cut short": (ONE[:-1], 1),
    "negative record length": (signed(-1) + HEAD + TAIL, 1),
    "empty record": (field(b""), 1),
    "record longer than its fields": (field(HEAD + TAIL + b"\0"), 1),
    "key longer than its record": (field(HEAD + signed(50) + b"k"), 1),
    "header without a name": (record(headers=[(None, b"1")]), 1),
    "negative header count": (field(HEAD + TAIL[:-1] + signed(-1)), 1),
    "fewer headers than counted": (field(HEAD + TAIL[:-1] + signed(2**31 - 1)), 1),
    "varint of six bytes": (field(b"\0\0" + b"\x80" * 5 + b"\0" + TAIL), 1),
    "varlong of eleven bytes": (field(b"\0" + b"\x80" * 10 + b"\0\0" + TAIL), 1),
}
MALFORMED = {
    **{name: batch(body, count) for name, (body, count) in MALFORMED_RECORDS.items()},
    **{f"{name} in gzip": batch(zipped(body), count, GZIP) for name, (body, count) in MALFORMED_RECORDS.items()},
    "one offset thrice in gzip": batch(zipped(ONE * 3), 3, GZIP),
    "count 0": batch(b"", 0),
    "count 0 of one offset": batch(b"", 0, last_delta=0),
    "more offsets than records": batch(ONE, last_delta=2),
    "more records than offsets": batch(THREE, 3, last_delta=0),
    "control batch": batch(ONE, attributes=CONTROL),
    "producer without a sequence": batch(ONE, producer=(7, 0, -1)),
    "batch cut short": batch(ONE)[:-1],
    "compression 5": batch(ONE, attributes=5),
    "false gzip": batch(ONE, 1, GZIP),
    "gzip cut short": batch(zipped(ONE)[:-3], 1, GZIP),
    "gzip wrong checksum": batch(zipped(ONE)[:-8] + bytes(8), 1, GZIP),
    "false snappy": batch(b"\xff" * 30, 1, SNAPPY),
    "snappy cut short": batch(xerial(ONE)[:-1], 1, SNAPPY),
    "false lz4": batch(ONE, 1, LZ4),
    "lz4 wrong header checksum": batch(lz4(ONE)[:6] + b"\0" + lz4(ONE)[7:], 1, LZ4),
    "lz4 linked blocks": batch(lz4(ONE, flags=0), 1, LZ4),
    "lz4 without its end": batch(lz4(ONE)[:-4], 1, LZ4),
    "lz4 empty block": batch(lz4(A, b"", B), 2, LZ4),
    "lz4 frames": batch(lz4(A) + lz4(B), 2, LZ4),
    "magic 1": batch(ONE)[:16] + b"\1" + batch(ONE)[17:],
    "magic 3": batch(ONE)[:16] + b"\3" + batch(ONE)[17:],
}

# One broker accepts these and the other refuses them. DIFFERENCES.md says why.
DISPUTED = {
    "lz4 wrong content checksum": batch(lz4(ONE, flags=LZ4_INDEPENDENT | LZ4_CONTENT_CHECKSUM) + b"none", 1, LZ4),
    "lz4 wrong content size": batch(lz4(ONE, flags=LZ4_INDEPENDENT | LZ4_CONTENT_SIZE, content_size=99), 1, LZ4),
    "producer without an epoch": batch(ONE, producer=(7, -1, 0)),
    "base offset 5": struct.pack(">q", 5) + batch(ONE)[8:],
}
OVERSIZED = {"record of 65 MiB": zeros(1, 65 * MIB), "1025 MiB of records": zeros(1025, MIB)}


def produce_all(talk: Dialogue, batches: dict[str, bytes]) -> None:
    log = new_log(talk)
    for step, records in batches.items():
        log.produce(step, records)
    log.fetch("all that was accepted")


def unusual_batches(talk: Dialogue) -> None:
    produce_all(talk, UNUSUAL)


def zstd_batches(talk: Dialogue) -> None:
    produce_all(talk, UNUSUAL_ZSTD if talk.versions["Fetch"] >= ZSTD_FROM_FETCH else {})


def malformed_batches(talk: Dialogue) -> None:
    produce_all(talk, MALFORMED)


def repaired_batches(talk: Dialogue) -> None:
    log = new_log(talk)
    for step, records in REPAIRED.items():
        log.produce(step, records)


def disputed_batches(talk: Dialogue) -> None:
    # Oversized batches take seconds, so one version is enough.
    batches = DISPUTED | (OVERSIZED if talk.versions["Produce"] == ZSTD_FROM_PRODUCE else {})
    log = Log(talk, talk.name, talk.create(talk.name, len(batches)))
    for partition, (step, records) in enumerate(batches.items()):
        log.produce(step, records, partition=partition)


def max_timestamps(talk: Dialogue) -> None:
    log = new_log(talk)
    for number, claimed in enumerate([-1, 0, TIME + 999_999, -1]):
        first, body = TIME + 100 * number, record(0) + record(1, time=20) + record(2, time=10)
        compression = GZIP if number == 3 else 0
        records = batch(zipped(body) if compression else body, 3, compression, times=(first, claimed))
        log.produce(f"max timestamp {number}", records)
    log.fetch("with computed max timestamps")
    for time in (5, 105, 215, 305, 321):
        log.offset(f"at {time}", TIME + time)
    if talk.versions["ListOffsets"] >= MAX_TIMESTAMP_FROM_LIST_OFFSETS:
        log.offset("of the computed max timestamp", -3)
    for step in ("numbered without a max timestamp", "repeated without a max timestamp"):
        log.produce(step, batch(ONE, times=(TIME, -1), producer=(7, 0, 0)))


def keys(talk: Dialogue) -> None:
    log = new_log(talk, {"cleanup.policy": "compact,delete"})
    mixed = record(0) + record(1, key=None) + record(2) + record(3, key=None)
    log.produce("empty key", batch(record(key=b"")))
    log.produce("no key", batch(record(key=None)))
    log.produce("some keys", batch(mixed, 4))
    log.produce("some keys in gzip", batch(zipped(mixed), 4, GZIP))
    log.fetch("records with keys")


def append_times(talk: Dialogue) -> None:
    log = new_log(talk, {"message.timestamp.type": "LogAppendTime"})
    log.produce("append time set by the producer", batch(ONE, attributes=APPEND_TIME))


SCRIPTS = [
    unusual_batches, zstd_batches, malformed_batches, repaired_batches, disputed_batches, max_timestamps, keys, append_times,
]
