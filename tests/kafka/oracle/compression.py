"""Snappy, LZ4 and Zstandard frames around uncompressed blocks, with every field of the framing open to change."""
import struct

XERIAL = b"\x82SNAPPY\0"
LZ4_INDEPENDENT, LZ4_BLOCK_CHECKSUMS, LZ4_CONTENT_SIZE, LZ4_CONTENT_CHECKSUM = 0x20, 0x10, 0x08, 0x04
SKIPPABLE_FRAME = struct.pack("<II", 0x184D2A50, 4) + b"skip"


def snappy_block(data: bytes) -> bytes:
    """One literal of 1 to 127 bytes."""
    assert 0 < len(data) < 128
    return bytes([len(data), 60 << 2, len(data) - 1]) + data


def xerial(*pieces: bytes, version: int = 1) -> bytes:
    blocks = [snappy_block(piece) for piece in pieces]
    return XERIAL + struct.pack(">ii", version, 1) + b"".join(struct.pack(">i", len(one)) + one for one in blocks)


def xxh32(data: bytes) -> int:
    """For fewer than 16 bytes."""
    assert len(data) < 16

    def mixed(value: int, bits: int, prime: int) -> int:
        value &= 0xFFFFFFFF
        return (value << bits | value >> 32 - bits) * prime & 0xFFFFFFFF

    words = len(data) // 4
    state = 374761393 + len(data)
    for word in struct.unpack_from(f"<{words}I", data):
        state = mixed(state + word * 3266489917, 17, 668265263)
    for byte in data[4 * words:]:
        state = mixed(state + byte * 374761393, 11, 2654435761)
    state = (state ^ state >> 15) * 2246822519 & 0xFFFFFFFF
    state = (state ^ state >> 13) * 3266489917 & 0xFFFFFFFF
    return state ^ state >> 16


def lz4(*blocks: bytes, flags: int = LZ4_INDEPENDENT, block_size: int = 4, content_size: int = 0) -> bytes:
    """Without the content checksum, which the caller appends if the flags announce one."""
    descriptor = bytes([0x40 | flags, block_size << 4]) + struct.pack("<Q", content_size) * bool(flags & LZ4_CONTENT_SIZE)
    frame = struct.pack("<I", 0x184D2204) + descriptor + bytes([xxh32(descriptor) >> 8 & 0xFF])
    for block in blocks:
        frame += struct.pack("<I", 1 << 31 | len(block)) + block
        frame += struct.pack("<I", xxh32(block)) if flags & LZ4_BLOCK_CHECKSUMS else b""
    return frame + bytes(4)


def zstd(*pieces: bytes | int, window_log: int = 17) -> bytes:
    """A number stands for that many zeros."""
    blocks: list[tuple[int, int, bytes]] = []
    for piece in pieces:
        if isinstance(piece, bytes):
            blocks.append((0, len(piece), piece))
        else:
            blocks += [(1, min(1 << 17, piece - done), b"\0") for done in range(0, piece, 1 << 17)]
    frame = [struct.pack("<IBB", 0xFD2FB528, 0, window_log - 10 << 3)]
    for number, (kind, size, content) in enumerate(blocks, 1):
        frame.append((size << 3 | kind << 1 | (number == len(blocks))).to_bytes(3, "little") + content)
    return b"".join(frame)
