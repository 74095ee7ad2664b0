"""The topics and groups of a run."""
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
