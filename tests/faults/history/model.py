"""The topics, groups and clients of a run."""
SMALL = {"segment.bytes": "65536", "retention.ms": "-1"}
COMPACTED = {"cleanup.policy": "compact", "min.cleanable.dirty.ratio": "0.01", "delete.retention.ms": "30000"}
TOPICS = {
    "input": (4, SMALL),  # idempotent producers write it, and all groups read it
    "outcomes": (3, SMALL),  # every transaction has a record here, which shows its outcome
    "compacted": (2, SMALL | COMPACTED),
    "expiring": (1, SMALL | {"retention.bytes": "400000"}),
    "output-classic": (2, SMALL),
    "output-consumer": (2, SMALL),
    "indexed": (2, SMALL | {"key.index.enable": "true"}),  # for conditional appends
}
INTERNAL_TOPICS = ["__consumer_offsets", "__transaction_state"]
PARTITIONS = {topic: count for topic, (count, _) in TOPICS.items()}
READ_TOPICS = [topic for topic in TOPICS if topic != "indexed"]
KEPT_TOPICS = [topic for topic in READ_TOPICS if topic not in ("compacted", "expiring")]
# Each of these groups copies the input exactly once, and is named after its protocol.
COPYING_GROUPS = ["classic", "consumer"]
PLAIN_GROUP = "plain"

# The clients' names, with their functions in clients.py.
WRITERS = {
    **dict.fromkeys(["idem1", "idem2"], "idempotent"),
    **dict.fromkeys(["txn1", "txn2", "txn3-a", "txn3-b"], "transactional"),
    **dict.fromkeys(["tcp.cas1", "tcp.cas2", "quic.cas3"], "conditional"),
}
MEMBERS = {
    **dict.fromkeys(["classic.1", "classic.2", "consumer.1", "consumer.2"], "transform"),
    **dict.fromkeys(["plain1", "plain2"], "grouped"),
}
READERS = {"reader": "reader", **dict.fromkeys(["tcp.outcomes", "tcp.compacted", "quic.outcomes"], "native_reader")}
JAVA_WRITERS = ["java1", "java2"]
# The final reads, by the host that leads.
REPLICAS = {host: f"replica{host}" for host in (1, 2, 3)}
# The history knows clients, groups and final reads by these numbers.
PROCESSES = {
    name: number
    for number, name in enumerate(
        ["run", *WRITERS, *JAVA_WRITERS, *MEMBERS, *READERS, *COPYING_GROUPS, PLAIN_GROUP, *REPLICAS.values()]
    )
}
