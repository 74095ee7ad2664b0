"""Gives the ledger and the checker a correct history and a spoiled one for each rule. The harness runs this before any seed."""
from collections.abc import Callable

from .ledger import Ledger, Period, Progress, Stored
from .positions import Log, is_requested
from .records import violations

# Record N is sent at second 100 * N, and acknowledged a second later.
RECORDS = [Stored(0, number, f"java-{number}") for number in range(4)]
REVERSED = [record._replace(offset=3 - record.offset) for record in RECORDS]
DOUBLED = RECORDS + [record._replace(offset=4 + record.offset) for record in RECORDS]
NOW = 1000


def written(records: list[Stored] = RECORDS) -> Ledger:
    ledger = Ledger()
    for number, record in enumerate(records):
        ledger.sent_at[record.value] = 100 * number
        ledger.acknowledge(record, 100 * number + 1)
    return ledger


def consumed(records: list[Stored], at: float = NOW) -> Progress:
    progress = Progress(received_at=dict.fromkeys(records, at))
    progress.advance(0, 0)
    return progress


def lost_record() -> tuple[object, object]:
    return violations(written(), RECORDS, NOW), violations(written(), RECORDS[1:], NOW)


def trim_beyond_its_offset() -> tuple[object, object]:
    ledger = written()
    ledger.trim({0: 2}, NOW)
    return violations(ledger, RECORDS[2:], NOW), violations(ledger, RECORDS[3:], NOW)


def failover_that_loses_an_old_record() -> tuple[object, object]:
    ledger = written()
    ledger.lose(RECORDS[:2], since=250)
    return violations(ledger, RECORDS[:3], NOW), violations(ledger, RECORDS[:2], NOW)


def log_in_reverse_order() -> tuple[object, object]:
    return violations(written(), RECORDS, NOW), violations(written(), REVERSED, NOW)


def retry_that_a_later_read_lacks() -> tuple[object, object]:
    ledger = written()
    ledger.acknowledge(RECORDS[3]._replace(offset=4), NOW)
    return violations(ledger, RECORDS, NOW - 1), violations(ledger, RECORDS, NOW + 1)


def acknowledgements_in_reverse_order() -> tuple[object, object]:
    return violations(written(), RECORDS, NOW), violations(written(REVERSED), REVERSED, NOW)


def duplicates_of_an_idempotent_producer() -> tuple[object, object]:
    retried = [record._replace(value=record.value.replace("java", "librdkafka")) for record in DOUBLED]
    allowed = violations(written(), RECORDS, NOW) + violations(written(retried[4:]), retried, NOW)
    return allowed, violations(written(), DOUBLED, NOW)


def record_without_an_offset() -> tuple[object, object]:
    ledger = written([record._replace(offset=-1) for record in RECORDS])
    return violations(ledger, REVERSED, NOW), violations(ledger, RECORDS[1:], NOW)


def record_that_no_topic_of_its_name_has() -> tuple[object, object]:
    ledger = written()
    ledger.undelete(Period(250, NOW))
    return violations(ledger, RECORDS[:3], NOW, {RECORDS[3].value}), violations(ledger, RECORDS[:3], NOW)


def skipped_record() -> tuple[object, object]:
    return list(consumed(RECORDS).unreceived(RECORDS)), list(consumed(RECORDS[1:]).unreceived(RECORDS))


def commit_that_falls() -> tuple[object, object]:
    progress = consumed(RECORDS)
    progress.advance(0, 3)
    return progress.fallen({0: 3}) | progress.fallen({0: 4}), progress.fallen({0: 0}) and progress.fallen({})


def ignored_rewind() -> tuple[object, object]:
    def unreceived(received_at: float) -> list[Stored]:
        progress = consumed(RECORDS, received_at)
        progress.reset(0, before=4, to=2, during=Period(NOW, NOW + 1))
        return list(progress.unreceived(RECORDS))

    return unreceived(NOW + 2), unreceived(NOW - 1)


def ignored_skip() -> tuple[object, object]:
    def received(records: list[Stored]) -> list[Stored]:
        progress = consumed(records, NOW + 2)
        progress.reset(0, before=0, to=3, during=Period(NOW, NOW + 1))
        return progress.received_after_skip()

    return received(RECORDS[3:]), received(RECORDS)


def skip_that_is_not_stored() -> tuple[object, object]:
    progress = consumed([])
    progress.reset(0, before=0, to=3, during=Period(NOW, NOW + 1))
    return progress.fallen({0: 3}), progress.fallen({0: 1})


def delivery_during_a_pause() -> tuple[object, object]:
    def received(records: list[Stored]) -> list[Stored]:
        progress = consumed(records)
        progress.pause({}, 250)
        return written().received_during_pause(progress)

    return received(RECORDS[:3]), received(RECORDS)


def offset_that_was_not_requested() -> tuple[object, object]:
    before = Log([(2, 0), (3, 5000), (4, 9000)], 10_000)
    after = Log([*before.records, (5, 10_500)], 11_000)
    allowed = {"beginning": [2], "end": [5, 6], "0": [2], "3": [3], "9": [5, 6], "5s": [3, 4], "+2": [5, 6], "-1": [3], "-9": [2]}
    judged = [(offset in offsets, is_requested(position, offset, before, after, 4)) for position, offsets in allowed.items()
              for offset in range(10)]
    return (True, False) in judged, (False, True) not in judged


# Each returns the findings of a correct history, and of a spoiled one.
HISTORIES: list[Callable[[], tuple[object, object]]] = [
    lost_record,
    trim_beyond_its_offset,
    failover_that_loses_an_old_record,
    log_in_reverse_order,
    retry_that_a_later_read_lacks,
    acknowledgements_in_reverse_order,
    duplicates_of_an_idempotent_producer,
    record_without_an_offset,
    record_that_no_topic_of_its_name_has,
    skipped_record,
    commit_that_falls,
    ignored_rewind,
    ignored_skip,
    skip_that_is_not_stored,
    delivery_during_a_pause,
    offset_that_was_not_requested,
]


def run() -> None:
    for history in HISTORIES:
        correct, spoiled = history()
        assert not correct, f"{history.__name__}: the ledger rejects the correct history: {correct}"
        assert spoiled, f"{history.__name__}: the ledger accepts the spoiled history"
