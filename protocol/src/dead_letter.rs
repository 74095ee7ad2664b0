//! The dead letters of share groups, as Kafka writes them. All header values are text.

/// The topic setting that lets share groups write dead letters to a topic.
pub const TOPIC_SETTING: &str = "errors.deadletterqueue.group.enable";
/// The topic setting with the topics whose records the letters can have. A reader of the letters must be allowed to read them all.
pub const ORIGINS_SETTING: &str = "dead.letter.origins";
/// The longest error text in a header (bytes).
pub const ERROR_BYTES_MAX: usize = 1024;
/// The start of a dead-letter topic's name.
pub const TOPIC_PREFIX: &str = "dlq.";

/// The header with the topic of the original record.
pub const TOPIC_HEADER: &str = "__dlq.errors.topic";
/// The header with its partition.
pub const PARTITION_HEADER: &str = "__dlq.errors.partition";
/// The header with its offset.
pub const OFFSET_HEADER: &str = "__dlq.errors.offset";
/// The header with the share group.
pub const GROUP_HEADER: &str = "__dlq.errors.group";
/// The header with the delivery count. Kafka may omit it.
pub const DELIVERY_COUNT_HEADER: &str = "__dlq.errors.delivery.count";
/// The header with the cause. Kafka may omit it.
pub const MESSAGE_HEADER: &str = "__dlq.errors.message";
/// Marks the copy of a transaction's record that may have been aborted. Kafka has no such header.
pub const TRANSACTIONAL_HEADER: &str = "quire.dead.transactional";
/// Kafka's headers, in their order.
pub const HEADERS: [&str; 6] =
    [TOPIC_HEADER, PARTITION_HEADER, OFFSET_HEADER, GROUP_HEADER, DELIVERY_COUNT_HEADER, MESSAGE_HEADER];
