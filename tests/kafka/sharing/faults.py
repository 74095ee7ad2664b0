"""Java's share consumers, while they and the brokers are killed."""
import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.processes import assert_equal, wait_for
from harness.quire import Cluster, Quire
from harness.records import Record, contents
from programs.exactly_once.common import as_cluster

from .queues import AT_THE_LIMIT, DELIVERY_LIMIT, REJECTED, Letter, Queue
from .workers import Workers

WORKERS = 20
BATCH_RECORDS, BATCH_SECONDS = 7, 0.02
SHORT_LOCKS = {"share.record.lock.duration.ms": 4000}
CRASH_EXIT_CODE = 9


def survive(quire: Quire, command: list[object]) -> None:
    work(quire, command, 4, ["workers", "coordinator", "workers", "leader", "both"] * 3 + ["all"])


def survive_briefly(quire: Quire, command: list[object]) -> None:
    work(quire, command, 2, ["both", "last workers"])


def work(quire: Quire, command: list[object], processes: int, victims: list[str]) -> None:
    queue, each = Queue(quire, "jobs", SHORT_LOCKS), WORKERS // processes
    with Workers(queue, command) as workers:

        def wait_for_every_worker(after: str) -> None:
            now = time.monotonic_ns()

            def working() -> set[str]:
                return {event.worker for event in workers.events("confirmed") if event.nanoseconds > now}

            workers.wait(f"an acknowledgement of each worker after {after}", lambda: len(working()) == each * len(workers.running))

        for _ in range(processes):
            workers.start(each)
        with feeding(queue):
            wait_for_every_worker("the start")
            for victim in victims:
                if victim.endswith("workers"):
                    workers.kill_while_holding()
                    if victim == "workers":
                        workers.start(each)
                    wait_for_every_worker("killing workers")
                    continue
                cluster = as_cluster(quire)
                brokers = arrange(cluster, queue, victim)
                wait_for_every_worker("a move of the leader")
                for number in brokers:
                    cluster.kill(number)
                if victim == "all":
                    cluster.heal()
                wait_for_every_worker(f"killing {victim}")
                cluster.heal()
        queue.wait_until_finished()
        account(queue, workers)


def arrange(cluster: Cluster, queue: Queue, victim: str) -> tuple[int, ...]:
    """Moves the partition's leader to the coordinator or away from it, and returns the brokers to kill."""
    coordinator = wait_for("the coordinator", lambda: cluster.group(queue.name)["coordinator"])
    leader = coordinator if victim == "both" else coordinator % len(cluster.BROKERS) + 1
    cluster.make_leader(leader, queue.name)
    return cluster.BROKERS if victim == "all" else (coordinator if victim == "coordinator" else leader,)


def job(offset: int) -> str:
    action = {17: "reject", 38: "release"}.get(offset % 50, "accept")
    return f"{action} {offset}"


@contextlib.contextmanager
def feeding(queue: Queue) -> Iterator[None]:
    """Produces while the block runs, so that each fault meets records and acknowledgements in flight."""
    done = threading.Event()

    def feed() -> None:
        producer, end = queue.side.producer(), 0
        while not done.wait(BATCH_SECONDS):
            end += len(producer.send(queue.name, [Record(None, job(end + n).encode()) for n in range(BATCH_RECORDS)]))

    with ThreadPoolExecutor(1) as pool:
        fed = pool.submit(feed)
        try:
            yield
        finally:
            done.set()
        fed.result()


def account(queue: Queue, workers: Workers) -> None:
    """An acceptance whose answer was lost may have succeeded. Every other unconfirmed record needs a dead letter."""
    (end,), letters = queue.side.ends(queue.name), queue.letters()
    acceptable = {offset for offset in range(end) if job(offset).startswith("accept")}
    accepted = {event.offset: event for event in reversed(workers.events("confirmed")) if event.offset in acceptable}
    for event in workers.events("delivered"):
        assert event.text == job(event.offset) and 1 <= event.deliveries <= DELIVERY_LIMIT, f"a wrong delivery: {event}"
        if first := accepted.get(event.offset):
            assert event.nanoseconds < first.nanoseconds, f"{event} was delivered after its acceptance, {first}"
    for letter in letters:
        is_rejected = letter.cause == REJECTED and job(letter.offset).startswith("reject")
        assert is_rejected or (letter.cause, letter.deliveries) == (AT_THE_LIMIT, DELIVERY_LIMIT), f"a wrong cause: {letter}"
        assert letter.value == job(letter.offset).encode(), f"a wrong value: {letter}"
        assert letter.offset not in accepted, f"{letter} is for an accepted record"
    dead = {letter.offset for letter in letters}
    unconfirmed = (workers.offsets("sent") & acceptable) - accepted.keys() - dead
    lost = set(range(end)) - accepted.keys() - unconfirmed - dead
    assert not lost, f"{len(lost)} records were neither accepted nor have a dead letter: {sorted(lost)[:20]}"
    assert_equal({letter.cause for letter in letters}, {REJECTED, AT_THE_LIMIT})
    counts = f"{len(accepted)} accepted, {len(unconfirmed)} accepted without a confirmation, {len(dead)} with dead letters"
    print(f"{queue.name}: {end} records, {counts}; {len(workers.events('failed'))} acknowledgements failed", flush=True)


def crash_and_replay(quire: Quire, command: list[object]) -> None:
    """The poison is in the middle of a batch, and must not take its neighbours to the limit."""
    poison = Record(b"key", b"poison 2", (("trace", b"7"),))
    batch = [poison if offset == 2 else Record(None, b"accept %d" % offset) for offset in range(5)]
    for name, copies in (("copied", True), ("uncopied", False)):
        queue = Queue(quire, name, {"errors.deadletterqueue.copy.record.enable": str(copies).lower()})
        queue.side.produce(name, batch)
        with Workers(queue, command) as workers:
            for _ in range(DELIVERY_LIMIT):
                process = workers.start(1, on_poison="crash")
                assert_equal(wait_for("the worker's crash", process.poll), CRASH_EXIT_CODE)
                workers.kill(process)
            workers.start(1)
            queue.wait_until_finished()
            assert_equal([event.deliveries for event in workers.events("delivered") if event.offset == 2], [1, 2, 3, 4, 5])
            assert_equal(queue.letters(), [Letter(2, AT_THE_LIMIT, DELIVERY_LIMIT, poison.value if copies else None)])
            quire("group", "retry", name)
            *jobs, (key, value, headers) = contents(quire.consume(name))
            assert_equal((jobs, key, value, headers[:1]), (contents(batch), poison.key, poison.value, poison.headers))
            assert_equal([dict(headers)[f"quire.retry.{field}"] for field in ("group", "offset")], [name.encode(), b"2"])
            workers.wait("the neighbours and the replayed record", lambda: workers.offsets("confirmed") == {0, 1, 3, 4, 5})
