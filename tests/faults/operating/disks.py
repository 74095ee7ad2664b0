"""A cluster whose brokers each have a small file system on a loop device. It needs root."""
import contextlib
import errno
import os
import shutil
import sys
from pathlib import Path

from harness.installs import Skipped, need
from harness.processes import run

from .cluster import DefaultCluster

IS_INSIDE = "OPERATE_NAMESPACE"
MIB = 1024 * 1024
# XFS has no smaller size than 300 MiB.
IMAGE_BYTES = 384 * MIB
FREE_BYTES = 150 * MIB
MKFS = {"ext4": ["mkfs.ext4", "-q", "-F", "-b", "4096", "-m", "0"], "xfs": ["mkfs.xfs", "-q"]}


def enter_mount_namespace(file_system: str) -> None:
    """Runs this program again in a namespace of its own, so that its mounts vanish with it."""
    if os.geteuid() != 0:
        raise Skipped("--disks needs root, for its mounts")
    if IS_INSIDE not in os.environ:
        need("unshare", MKFS[file_system][0])
        os.execvpe("unshare", ["unshare", "--mount", sys.executable, *sys.argv], os.environ | {IS_INSIDE: "1"})


class SmallDiskCluster(DefaultCluster):
    def __init__(self, folder: Path, file_system: str) -> None:
        super().__init__(folder)
        self.file_system = file_system
        self.mounts = contextlib.ExitStack()
        self.disks = [folder / f"disk-{number}" for number in self.BROKERS]

    def start(self) -> None:
        images = self.folder / "images"
        self.mount(images, "-t", "tmpfs", "tmpfs")
        for number, disk in zip(self.BROKERS, self.disks):
            run("truncate", "--size", IMAGE_BYTES, images / disk.name)
            run(*MKFS[self.file_system], images / disk.name)
            self.mount(disk, "-o", "loop", images / disk.name)

            data = self.folder / f"data-{number}"
            (disk / "data").mkdir(0o700)
            data.symlink_to(disk / "data")
            self.mounts.callback(data.unlink)
        super().start()

    def __exit__(self, has_failed: object, *_: object) -> None:
        with self.mounts:
            super().__exit__(has_failed)

    def mount(self, point: Path, *source: object) -> None:
        point.mkdir()
        run("mount", *source, point)
        self.mounts.callback(run, "umount", "--lazy", point)

    def shrink_disks(self) -> None:
        """A ballast file stands for the part of the volume that the operator can add."""
        for disk in self.disks:
            run("fallocate", "--length", max(shutil.disk_usage(disk).free - FREE_BYTES, 40 * MIB), disk / "ballast")

    def enlarge_disks(self) -> None:
        for disk in self.disks:
            (disk / "ballast").unlink(missing_ok=True)


def take_last_block(disk: Path) -> None:
    """Acts as another program, which respects no floor."""
    with open(disk / "ballast", "ab", buffering=0) as file:
        for size in (MIB, 4096):
            try:
                while True:
                    file.write(bytes(size))
            except OSError as error:
                assert error.errno == errno.ENOSPC, error
            os.fsync(file.fileno())
