"""Runs the checks with the clients."""
import contextlib
from concurrent.futures import ThreadPoolExecutor

from harness.quire import Cluster

from . import checks, consumer_protocol, conversion, running, transactions
from .driver import Driver, Session
from .faults import KILLS, RELAYED
from .security import SECURED, SecuredCluster

CHECKS = checks.CHECKS + transactions.CHECKS + consumer_protocol.CHECKS + conversion.CHECKS + running.CHECKS
ROWS = CHECKS + SECURED + RELAYED + KILLS
# Checks mostly wait for the timers of clients.
CHECKS_AT_ONCE = 10


def grade(commands, rows, setups, folder, report, *, each_row_once):
    """`commands` has pairs of a client and its driver's command. Returns the failed cells as (client name, check)."""
    with contextlib.ExitStack() as stack:
        pool = ThreadPoolExecutor(CHECKS_AT_ONCE)
        stack.callback(pool.shutdown, cancel_futures=True)
        drivers = [(one, stack.enter_context(Driver(command, folder / f"{one.name}.log"))) for one, command in commands]
        grading = Grading(drivers, pool, report)
        for setup in setups[:1] if each_row_once else setups:
            if plain := [row for row in rows if row in CHECKS]:
                with setup(folder / setup.name) as quire, report.timed(f"clients on {setup.name}"):
                    grading.independently(quire, plain)
        if Cluster in setups and (secured := [row for row in rows if row in SECURED]):
            with SecuredCluster(folder / "secured") as cluster, report.timed("clients with TLS and SASL"):
                grading.independently(cluster, secured)
        if Cluster in setups and set(rows) & {*RELAYED, *KILLS}:
            # A cluster with few partitions heals sooner.
            with Cluster(folder / "faults") as cluster, report.timed("clients under faults"):
                grading.independently(cluster, [row for row in rows if row in RELAYED])
                for row in (row for row in rows if row in KILLS):
                    grading.in_step(cluster, row)
    return grading.failed


class Grading:
    def __init__(self, drivers, pool, report):
        self.drivers, self.pool, self.report, self.failed = drivers, pool, report, set()

    def cells(self, quire, check):
        for client, driver in self.drivers:
            if not client.reason_to_omit(check):
                topic = f"{check.__name__}-{client.name}".replace("_", "-")
                yield (client.name, check), (quire, Session(client, driver, quire.address, topic), topic)

    def attempt(self, quire, cell, function, *arguments):
        with self.report.catching(f"{cell[0]}: {cell[1].__name__} on {quire.name}"):
            return function(*arguments)
        self.failed.add(cell)
        return None

    def independently(self, quire, rows):
        work = [(cell, check, *arguments) for check in rows for cell, arguments in self.cells(quire, check)]
        list(self.pool.map(lambda one: self.attempt(quire, *one), work))

    def in_step(self, cluster, check):
        work = [(cell, next, check(*arguments), None) for cell, arguments in self.cells(cluster, check)]
        while actions := list(filter(None, self.pool.map(lambda one: self.attempt(cluster, *one), work))):
            actions[0]()
        cluster.heal()
