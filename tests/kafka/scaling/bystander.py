"""A client that repeats a request, and reports its longest wait.

It has a process of its own, so that the benchmark's decoding does not delay it.
"""
import multiprocessing
import time
from multiprocessing.connection import Connection

from harness.processes import connect

from .wire import Request

NAME = "bystander"
PAUSE_SECONDS = 0.02


class Bystander:
    def __init__(self, address: str, request: Request) -> None:
        self.pipe, other_end = multiprocessing.Pipe()
        self.process = multiprocessing.get_context("fork").Process(target=run, args=(address, request, other_end), daemon=True)
        self.process.start()
        other_end.close()

    def take_longest_wait(self) -> float:
        """The seconds of the slowest request since the last call."""
        self.pipe.send(None)
        return float(self.pipe.recv())

    def stop(self) -> None:
        self.process.kill()
        self.process.join()


def run(address: str, request: Request, pipe: Connection) -> None:
    connection, longest = connect(address), 0.0
    while True:
        is_asked, started = pipe.poll(PAUSE_SECONDS), time.monotonic()
        response = request.exchange(connection)
        longest = max(longest, time.monotonic() - started)
        request.decode(response)
        if is_asked:
            pipe.recv()
            pipe.send(longest)
            longest = 0.0
