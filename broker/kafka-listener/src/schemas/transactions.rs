//! Requests to a transaction coordinator. The fields are those of Kafka's own message definitions.

use kafka_protocol::messages::add_partitions_to_txn_request::AddPartitionsToTxnTopic;
use quire_kafka::schema::{Field, Kind, Schema, int8, int16, int32_list, int64, list, text, text_list};

static ADDED_TOPIC: &[Field] = &[text("name"), int32_list("partitions")];
/// The fields of Kafka's AddPartitionsToTxn request, versions 0-3. Only brokers send later versions.
pub(crate) static ADD_PARTITIONS_TO_TXN: Schema = Schema {
    flexible_from: 3,
    fields: &[
        text("transactional_id"),
        int64("producer_id"),
        int16("producer_epoch"),
        list::<AddPartitionsToTxnTopic>("topics", &Kind::Struct(ADDED_TOPIC)),
    ],
};

/// The fields of Kafka's AddOffsetsToTxn request, versions 0-4.
pub(crate) static ADD_OFFSETS_TO_TXN: Schema = Schema {
    flexible_from: 3,
    fields: &[text("transactional_id"), int64("producer_id"), int16("producer_epoch"), text("group_id")],
};

/// The fields of Kafka's EndTxn request, versions 0-5.
pub(crate) static END_TXN: Schema = Schema {
    flexible_from: 3,
    fields: &[text("transactional_id"), int64("producer_id"), int16("producer_epoch"), int8("committed")],
};

/// The fields of Kafka's DescribeTransactions request, version 0.
pub(crate) static DESCRIBE_TRANSACTIONS: Schema =
    Schema { flexible_from: 0, fields: &[text_list("transactional_ids")] };

/// The fields of Kafka's ListTransactions request, versions 0-2.
pub(crate) static LIST_TRANSACTIONS: Schema = Schema {
    flexible_from: 0,
    fields: &[
        text_list("state_filters"),
        list::<i64>("producer_id_filters", &Kind::Fixed(8)),
        int64("duration_filter").since(1),
        text("transactional_id_pattern").since(2).nullable_from(2),
    ],
};
