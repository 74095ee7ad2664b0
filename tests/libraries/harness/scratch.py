"""The folder for the data and logs of one run."""
import contextlib
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from .installs import TARGET


@contextlib.contextmanager
def scratch(parent: Path = TARGET / "kafka") -> Iterator[Path]:
    """The default is under target, because the system's temporary folder may be in memory. A failed run keeps the logs."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))  # unwinds, and so stops the child processes
    parent.mkdir(parents=True, exist_ok=True)
    folder = Path(tempfile.mkdtemp(prefix="run-", dir=parent))
    try:
        yield folder
    except BaseException:
        for data in list(folder.glob("*/data*")):
            shutil.rmtree(data)
        print(f"logs are in {folder}", file=sys.stderr)
        raise
    shutil.rmtree(folder)
