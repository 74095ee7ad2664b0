"""Collects failures and skips, so that one run shows them all."""
import contextlib
import os
import time
import traceback
from collections.abc import Iterator

from .installs import ROOT, Skipped

# A failure names only the frames in these folders.
SCRIPTS = (str(ROOT / "tests"), str(ROOT / "benches"))


class Report:
    def __init__(self) -> None:
        self.failed: list[str] = []
        self.skipped: list[str] = []

    def fail(self, name: str, why: str) -> None:
        self.failed.append(name)
        print(f"FAILED {name}: {why}", flush=True)

    @contextlib.contextmanager
    def catching(self, name: str) -> Iterator[None]:
        try:
            yield
        except Skipped as why:
            self.skipped.append(name)
            print(f"skipped {name}: {why}", flush=True)
        except Exception as error:
            frames = [frame for frame in traceback.extract_tb(error.__traceback__) if frame.filename.startswith(SCRIPTS)]
            places = " > ".join(f"{os.path.basename(frame.filename)}:{frame.lineno}" for frame in frames[1:])
            self.fail(name, f"{error if isinstance(error, AssertionError) else repr(error)}\n    at {places}")

    @contextlib.contextmanager
    def timed(self, name: str) -> Iterator[None]:
        start, before = time.monotonic(), len(self.failed)
        yield
        failures = len(self.failed) - before
        print(f"{name}: {f'{failures} failed' if failures else 'done'} in {time.monotonic() - start:.0f} s", flush=True)
