//! All of Quire's limits, checked against each other at compile time.
//!
//! An untrusted length is checked against one of these before anything is allocated for it.

use std::time::Duration;

/// Largest record batch, header included, that any topic's `max.message.bytes` may allow (bytes).
pub const BATCH_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Default of `max.message.bytes`: largest batch a topic accepts; one record of 1 MiB fits (bytes).
pub const MESSAGE_BYTES_DEFAULT: usize = 1024 * 1024 + 4096;
/// Batch size at which a producer sends without waiting (bytes of encoded records).
pub const BATCH_BYTES_TARGET: usize = 256 * 1024;
/// Most records in one batch.
pub const BATCH_RECORDS_MAX: usize = 1_000_000;
/// Most offsets that a mirror advances at once. Their bridges take about 1 MiB.
pub const MIRROR_GAP_OFFSETS_MAX: u64 = 1 << 44;
/// Most bytes one batch may decompress to, however small it is compressed.
pub const BATCH_DECOMPRESSED_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// Most bytes that are decompressed into memory in one piece: a record, or a Snappy block.
pub const DECOMPRESSION_BUFFER_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Most headers on one record, since each costs a consumer 56 bytes. An uncompressed batch of the default size cannot reach this.
pub const RECORD_HEADERS_MAX: usize = 1_000_000;
/// Most rejected records that one response to a Kafka client lists.
pub const RECORD_ERRORS_MAX: usize = 1024;
/// Uncompressed batches up to this total length are validated on the receiving network thread (bytes).
pub const VALIDATION_INLINE_BYTES_MAX: usize = 2 * 1024 * 1024;
/// Decompressed bytes that a thread validates for one connection before others get a turn. A batch with more counts as *large*.
pub const VALIDATION_TURN_BYTES: usize = 16 * 1024 * 1024;
/// Fewest threads that validate ordinary batches. There is one per core, but at least this many, so that one user cannot occupy all.
pub const VALIDATION_THREADS_MIN: usize = 4;
/// Most threads that validate ordinary batches.
pub const VALIDATION_THREADS_MAX: usize = 16;
/// Memory to validate one large batch: a record, and zstd's largest window (bytes).
pub const LARGE_VALIDATION_BYTES: usize = DECOMPRESSION_BUFFER_BYTES_MAX + 128 * 1024 * 1024;
/// Memory for all validations of large batches (bytes). It allows two at once. One user may hold three quarters of a
/// budget, which here is one validation, so another user's batch can run beside it.
pub const LARGE_VALIDATIONS_MEMORY_BYTES: usize = 448 * 1024 * 1024;

/// Largest control message (bytes).
pub const RPC_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Memory for one connection's control messages in progress (bytes). A small part of the total, so that a
/// stalled client blocks no others.
pub const RPC_CONNECTION_BYTES: usize = 2 * RPC_BYTES_MAX;
/// Control requests of one connection that are served at once. The others wait in their streams.
pub const RPC_CONNECTION_REQUESTS: usize = 128;
/// Most fields of one control request, which bounds the names or partitions in it.
pub const RPC_REQUEST_ITEMS_MAX: usize = 16 * 1024;
/// Largest control message before the hello exchange (bytes).
pub const HELLO_BYTES_MAX: usize = 4096;
/// Longest error text on a stream (bytes).
pub const ERROR_TEXT_BYTES_MAX: usize = 1024;

/// Longest Kafka Produce request (bytes). It is the default of `socket.request.max.bytes` in Kafka.
pub const KAFKA_PRODUCE_BYTES_MAX: usize = 100 * 1024 * 1024;
/// Most bytes of batches in one Kafka Fetch response, whatever the client requests.
pub const KAFKA_FETCH_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Most array elements in one Kafka request. The response has about as many, each taking more memory.
pub const KAFKA_REQUEST_ITEMS_MAX: usize = 64 * 1024;
/// Most partitions in one DescribeTopicPartitions response. A cursor leads to the others.
pub const KAFKA_DESCRIBED_PARTITIONS_MAX: usize = 2000;
/// Most producers in one DescribeProducers response.
pub const KAFKA_DESCRIBED_PRODUCERS_MAX: usize = 4 * PRODUCERS_PER_PARTITION;
/// Partitions and groups in a DescribeTransactions response, after which further transactional ids get an error.
pub const KAFKA_DESCRIBED_PARTICIPANTS_MAX: usize = 64 * 1024;
/// Producers whose last EndTxn connection a Kafka listener remembers, to reject a delayed EndTxn from an older connection.
pub const KAFKA_TRANSACTION_ENDS_MAX: usize = 16 * 1024;
/// Bytes of `__consumer_offsets` that one Kafka Fetch converts to Kafka's format. Its last batch may exceed this.
pub const KAFKA_CONVERTED_BYTES_MAX: usize = 256 * 1024;
/// Topics or groups of one Kafka request that a broker processes concurrently.
pub const KAFKA_ITEMS_AT_ONCE: usize = 192;
/// Default connection limit of one Kafka listener, if there are enough file descriptors.
pub const KAFKA_CONNECTIONS_MAX: usize = 8192;
/// An idle Kafka connection is closed after this time. Clients close theirs a minute earlier.
pub const KAFKA_IDLE_TIME_MAX: Duration = Duration::from_secs(600);
/// Idle timeout between librdkafka's AddOffsetsToTxn and its EndTxn. librdkafka can hang there until one of its
/// connections closes, so the broker closes one well before a usual transaction times out.
pub const KAFKA_IDLE_TIME_AFTER_ADD_OFFSETS_MAX: Duration = Duration::from_secs(3);
/// How long a Kafka listener pauses after `accept` fails.
pub const KAFKA_ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a large Kafka response waits for memory before its connection is closed.
pub const KAFKA_RESPONSE_WAIT_MAX: Duration = Duration::from_secs(10);
/// Longest throttle time in a Kafka Fetch response, so that a consumer soon notices a raised quota. The rest delays its next request.
pub const KAFKA_THROTTLE_TIME_MAX: Duration = Duration::from_secs(10);
/// Longest name of a mirror's source.
pub const SOURCE_NAME_BYTES_MAX: usize = 64;
/// Most brokers of a mirror's source.
pub const SOURCE_BROKERS_MAX: usize = 1024;
/// Largest response of a source's broker, except to a fetch.
pub const SOURCE_RESPONSE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Most memory of one decoded response of a source.
pub const SOURCE_DECODED_BYTES_MAX: usize = 128 * 1024 * 1024;
/// Longest wait for the next bytes of a source's response.
pub const SOURCE_SILENCE_MAX: Duration = Duration::from_secs(15);
/// Lowest rate at which a source's response must arrive.
pub const SOURCE_BYTES_PER_SECOND_MIN: usize = 16 * 1024;
/// Longest pause that a source's throttling causes between two requests.
pub const SOURCE_THROTTLE_TIME_MAX: Duration = Duration::from_secs(60);
/// How often a broker reports that it holds a native produce stream back.
pub const THROTTLE_NOTICE_INTERVAL: Duration = Duration::from_secs(1);
/// Quota meters on one broker, beyond which further client ids share a meter.
pub const QUOTA_METERS_MAX: usize = 16_384;
/// Most quota meters that one broker reports to a client.
pub const QUOTA_METERS_REPORTED_MAX: usize = 1024;
/// A client id is truncated to this length (bytes).
pub const CLIENT_ID_BYTES_MAX: usize = 255;

/// Longest topic name (bytes), as in Kafka.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Most partitions of one topic.
pub const TOPIC_PARTITIONS_MAX: u32 = 10_000;
/// Most replicas of one partition.
pub const REPLICAS_MAX: usize = 16;
/// Most partitions on one broker.
pub const BROKER_PARTITIONS_MAX: u32 = 20_000;
/// The most deleted topics that can be undeleted.
pub const SOFT_DELETED_TOPICS_MAX: usize = 1000;
/// The most partitions that those topics have together, unless a single one has more.
pub const SOFT_DELETED_PARTITIONS_MAX: usize = 10_000;
/// The most names of purged, expired and renamed topics that the metadata remember. The oldest are forgotten first.
pub const FORMER_NAMES_MAX: usize = 4096;
/// Most series of one metric on one broker.
pub const METRIC_SERIES_MAX: usize = 4096;

/// Batches a producer may have unacknowledged on one produce stream.
pub const PRODUCE_WINDOW_BATCHES: u32 = 64;
/// Producers whose state one partition keeps. A further one evicts the producer that wrote least recently.
pub const PRODUCERS_PER_PARTITION: usize = 16 * 1024;
/// Transactions that may be open in one partition. The first batch of a further one gets a retriable error.
pub const PARTITION_OPEN_TRANSACTIONS_MAX: usize = PRODUCERS_PER_PARTITION / 4;
/// Uncommitted markers and first batches of transactions that a replica can truncate without reading its log again.
pub const PRODUCER_UNDO_ENTRIES_MAX: usize = 1024;
/// A producer that is idle this long no longer retries, so only the state of its last batch is kept.
pub const PRODUCER_IDLE_TIME: Duration = Duration::from_secs(600);
/// The state of a producer that is idle this long expires.
pub const PRODUCER_EXPIRY: Duration = Duration::from_secs(24 * 60 * 60);
/// Default broker-wide memory for batches being received or not yet on this broker's disk (bytes).
pub const PRODUCE_MEMORY_BYTES_DEFAULT: usize = 256 * 1024 * 1024;
/// One connection holds at most the produce memory divided by this. By default, that is enough for a producer's whole buffer.
pub const PRODUCE_MEMORY_SHARES: usize = 4;
/// Batches of one partition that release their produce memory while they wait for other replicas. Further
/// ones keep theirs, which bounds the pending responses.
pub const REPLICATING_BATCHES_MAX: usize = 64 * 1024;
/// While others wait for memory, a client loses its reservation if it takes longer than this for one of the [`STALL_STEPS`].
pub const STALL_TIME_MAX: Duration = Duration::from_secs(2);
/// A transfer is timed in this many equal parts, so that a client cannot keep its memory by sending a byte now and then.
pub const STALL_STEPS: usize = 16;
/// How often the broker checks whether a slow client keeps others waiting.
pub const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The most bytes that a consumer may allow the broker to send ahead on one stream.
pub const CONSUME_CREDIT_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// Most bytes read from a log at once for one consumer (one frame may exceed it).
pub const READ_BYTES_MAX: usize = 1024 * 1024;
/// Read-ahead for sequential reads of old data (bytes). It uses page cache, which the kernel can reclaim.
pub const READ_AHEAD_BYTES: u64 = 8 * 1024 * 1024;
/// Concurrent read-ahead calls, broker-wide.
pub const READ_AHEADS: usize = 16;
/// Default broker-wide memory for data read from disk and not yet delivered to clients (bytes).
pub const COLD_READ_MEMORY_BYTES_DEFAULT: usize = 64 * 1024 * 1024;

/// A timestamp lookup assumes that the records of a stored batch without a max timestamp are at most this far
/// ahead of their append time. Kafka rejects later ones by default.
pub const UNSET_TIMESTAMP_LEAD_MAX: Duration = Duration::from_secs(60 * 60);
/// A deleted record counts as at most this much later than its append, which is the default limit for new records. If its
/// timestamp is unknown, it counts as this much later than the next record.
pub const DELETED_TIMESTAMP_LEAD_MAX: Duration = Duration::from_secs(3600);
/// Concurrent timestamp lookups, broker-wide. Each holds a batch and its decompressed records.
pub const TIME_LOOKUPS_MAX: usize = 2;
/// Threads for long requests, lists and descriptions, which would otherwise block a network thread.
pub const REQUEST_THREADS_MAX: usize = 8;
/// Threads that the requests of one connection use at once. With two, one long request does not delay the connection's others.
pub const REQUEST_THREADS_PER_CONNECTION: usize = 2;
/// Longest request of a frequent kind, such as a heartbeat, that runs on its connection's thread (bytes). It takes milliseconds at most.
pub const REQUEST_INLINE_BYTES_MAX: usize = 32 * 1024;
/// Reads of a key that a broker runs at once.
pub const KEY_READS_MAX: usize = 16;
/// Reads of a key that a broker runs at once for one connection.
pub const KEY_READS_PER_CONNECTION: usize = 4;
/// Longest key that can be read, or named in the condition of an append (bytes).
pub const LOOKUP_KEY_BYTES_MAX: usize = 4096;
/// Most records in a batch whose condition is that their ids are new. Other appends to the partition pause while they are looked up.
pub const NEW_IDS_RECORDS_MAX: usize = 1024;
/// Most bytes of records in one response to a read of a key. A larger record is read from a consume stream.
pub const KEY_PAGE_BYTES_MAX: usize = 256 * 1024;
/// Most bytes read to find the Nth last record of a log with transactions. Further back, each offset is assumed to hold one record.
pub const COUNT_BACK_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Most open transactions that an offset lookup lists for one partition.
pub const LISTED_OPEN_TRANSACTIONS_MAX: usize = 4;

/// Default limit of client connections on one broker.
pub const CONNECTIONS_MAX_DEFAULT: usize = 4096;
/// Connections that a full listener accepts beyond its limit, until their logins identify their users.
pub const CONNECTIONS_SPARE: usize = 32;
/// Connections to the admin server.
pub const ADMIN_CONNECTIONS_MAX: usize = 64;
/// A full listener may evict a connection that has done no work within this time after it was opened.
pub const CONNECTION_UNUSED_TIME: Duration = Duration::from_secs(1);
/// A full listener may evict a connection that has been idle this long.
pub const CONNECTION_IDLE_TIME: Duration = Duration::from_secs(60);
/// Concurrent handshakes.
pub const HANDSHAKES_MAX: usize = 256;
/// Streams a client may have open at once on one connection.
pub const STREAMS_MAX: u32 = 4096;
/// Of [`STREAMS_MAX`], the streams that a client reserves for control requests.
pub const STREAMS_FOR_REQUESTS: u32 = 96;
/// Streams permitted before the hello exchange.
pub const STREAMS_BEFORE_HELLO: u32 = 4;
/// Streams permitted right after the hello exchange. The limit grows with use, up to [`STREAMS_MAX`]; QUIC
/// keeps about 70 bytes for each.
pub const STREAMS_INITIAL: u32 = 64;
/// Broker-wide memory for control messages in progress (bytes).
pub const RPC_MEMORY_BYTES: usize = 64 * 1024 * 1024;
/// Timeout from the end of the handshake to the end of the hello exchange.
pub const HELLO_TIME_MAX: Duration = Duration::from_secs(10);
/// The time for a header or a short request to arrive, and the longest pause inside a longer request or a batch.
pub const MESSAGE_TIME_MAX: Duration = Duration::from_secs(30);
/// How long a produce stream waits for memory before it is rejected.
pub const PRODUCE_MEMORY_WAIT_MAX: Duration = Duration::from_millis(500);
/// Disk reads that one connection's consumers may hold at once, so that a stalled client pins little memory
/// (mapped pages, or heap where files are not mapped).
pub const COLD_READS_PER_CONNECTION: usize = 4;
/// How long a native client may read nothing of a response, or of frames for which it granted credit.
pub const CONSUME_STALL_MAX: Duration = Duration::from_secs(60);

/// Largest UDP payload sent and accepted (bytes). Each connection discovers its path's MTU: all of this on
/// loopback, otherwise Ethernet's, with or without jumbo frames. A busy connection buffers ten datagrams, so
/// larger ones cost memory and add almost no throughput.
pub const UDP_PAYLOAD_BYTES_MAX: u16 = 32_000;
/// Socket buffer size requested from the kernel, each way (bytes).
pub const SOCKET_BUFFER_BYTES: usize = 8 * 1024 * 1024;
/// QUIC receive window of one stream (bytes).
pub const STREAM_WINDOW_BYTES: u32 = 4 * 1024 * 1024;
/// QUIC receive window of one connection (bytes).
pub const CONNECTION_WINDOW_BYTES: u32 = 16 * 1024 * 1024;
/// Smallest send window of a connection (bytes): enough for a LAN and a receiver that pauses for a
/// millisecond. Much more would not fit the CPU's caches.
pub const SEND_WINDOW_BYTES_MIN: u64 = 2 * 1024 * 1024;
/// Largest send window, for long paths (bytes).
pub const SEND_WINDOW_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// The unsent bytes that Linux holds for a native TCP connection. More would only delay heartbeats behind records.
pub const TCP_UNSENT_BYTES_MAX: u32 = 512 * 1024;
/// Initial congestion window (bytes), sized for a LAN.
pub const CONGESTION_WINDOW_INITIAL_BYTES: u64 = 1024 * 1024;
/// Round-trip time assumed before the first measurement; a lost handshake packet costs three of these.
pub const RTT_INITIAL: Duration = Duration::from_millis(50);
/// Longest wait for a name lookup. The system's resolver waits 5 s for each name server that is down, and tries up to three.
pub const NAME_LOOKUP_TIME_MAX: Duration = Duration::from_secs(15);
/// A connection that receives nothing for this long is closed.
pub const IDLE_TIME_MAX: Duration = Duration::from_secs(30);
/// A Kafka or HTTP connection is closed if its peer acknowledges nothing for this long.
pub const TCP_SILENCE_MAX: Duration = Duration::from_secs(60);
/// An idle connection sends a ping this often.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(8);
/// A client's default idle timeout. Shorter than a broker's, because a killed broker sends no close, and the
/// client's records wait meanwhile.
pub const CLIENT_IDLE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a closing client waits for its connections to drain.
pub const CLIENT_CLOSE_TIME_MAX: Duration = Duration::from_millis(100);

/// Default broker-wide memory for frames received from leaders and not yet appended (bytes).
pub const REPLICA_MEMORY_BYTES: usize = 128 * 1024 * 1024;
/// Smallest credit that a follower grants for one partition (bytes).
pub const FETCH_CREDIT_BYTES_MIN: usize = 64 * 1024;
/// Smallest catch-up rate that a topic may set for replicas outside the ISR (bytes per second).
pub const CATCH_UP_BYTES_PER_SECOND_MIN: u64 = 64 * 1024;
/// Largest credit that a follower grants for one partition (bytes).
pub const FETCH_CREDIT_BYTES_MAX: usize = 4 * 1024 * 1024;
/// A follower writes appends of at least this size past the page cache (bytes). Their two ends are separate requests to the disk, which
/// would cost a smaller append more than it gains.
pub const DIRECT_WRITE_BYTES_MIN: u64 = 256 * 1024;
/// Most partitions in one progress message of a follower. The rest go into the next.
pub const PROGRESS_ENTRIES_MAX: usize = 4096;
/// By default, a follower that lags for longer than this leaves the ISR.
pub const REPLICA_LAG_DEFAULT: Duration = Duration::from_secs(5);
/// How long a leader waits before it retries an ISR change that was rejected or lost.
pub const IN_SYNC_RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A leader sends one partition's hash chain on each follower stream this often. A stream with 1,000
/// partitions has them all compared within 20 minutes.
pub const CHAIN_SEND_INTERVAL: Duration = Duration::from_secs(1);
/// First backoff before a follower reopens a lost replicate stream; it doubles.
pub const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(20);
/// Longest backoff before a follower reopens a lost replicate stream.
pub const REDIAL_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Longest time for which a follower stays out of the ISR to store its leader's log start.
pub const LOG_START_WAIT_MAX: Duration = Duration::from_secs(5);
/// A rejected follower retries after this time, or sooner if the metadata changes.
pub const FOLLOW_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// A follower retries after this time if the leader lacks committed records.
pub const LACKING_LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// Largest message between brokers, apart from replicated frames (bytes).
pub const PEER_MESSAGE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Memory for requests being read on one peer connection (bytes), so that a stalled peer blocks only itself.
pub const PEER_CONNECTION_BYTES: usize = 4 * PEER_MESSAGE_BYTES_MAX;
/// The slowest link that is assumed between brokers: a message's timeout grows by its length divided by this.
pub const PEER_BYTES_PER_SECOND_MIN: usize = 8 * 1024;
/// Timeout from the first byte of a short message between brokers to its last.
pub const PEER_MESSAGE_TIME_MAX: Duration = Duration::from_secs(5);
/// Most intact offset runs that a replica reports for an unclean election. Each epoch or gap starts one.
pub const INTACT_RANGES_MAX: usize = 4096;
/// The pause after the first attempt to fill a hole has failed. It doubles with each further one.
pub const REPAIR_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest such pause. An attempt may fetch most of a segment before it fails.
pub const REPAIR_PAUSE_MAX: Duration = Duration::from_secs(15);
/// A broker that finds new holes in this many different minutes within [`DAMAGE_WINDOW`] is relieved of its leaderships.
pub const DAMAGE_MINUTES_MAX: usize = 5;
/// How long a new hole counts against its broker's disk.
pub const DAMAGE_WINDOW: Duration = Duration::from_secs(3600);
/// Timeout from the first packet to another broker to the end of the hello exchange.
pub const PEER_CONNECT_TIME_MAX: Duration = Duration::from_secs(1);
/// First backoff before reconnecting to another broker; it doubles with each failure.
pub const PEER_RETRY_PAUSE_MIN: Duration = Duration::from_millis(50);
/// Longest reconnect backoff, which bounds how late a returned broker is noticed.
pub const PEER_RETRY_PAUSE_MAX: Duration = Duration::from_secs(1);
/// How long a failed attempt to connect to a broker is reported. A link in use is retried sooner, so a lasting failure stays visible.
pub const PEER_FAILURE_AGE_MAX: Duration = Duration::from_secs(3);
/// Idle timeout of a control connection between brokers. Short, because QUIC's retransmissions back off
/// during a silence, and a new connection is faster.
pub const PEER_CONTROL_IDLE_TIME_MAX: Duration = Duration::from_secs(2);
/// Idle timeout of a data connection between brokers.
pub const PEER_DATA_IDLE_TIME_MAX: Duration = Duration::from_secs(5);
/// Concurrent requests from one broker to another.
pub const PEER_REQUESTS_MAX: u32 = 64;
/// Streams that one broker may have open on a data connection: one per shard, plus those for catching up.
pub const PEER_STREAMS_MAX: u32 = 512;
/// Data connections to one broker; a connection's work runs on about one core.
pub const PEER_DATA_CONNECTIONS: usize = 2;
/// Most connections accepted from one broker, including stale ones of its previous process.
pub const CONNECTIONS_PER_PEER_MAX: usize = 16;
/// Most connections accepted from all brokers.
pub const PEER_CONNECTIONS_MAX: usize = 1024;
/// Most resolved addresses tried for one broker's name, and most entries in `network.peers`.
pub const PEER_ADDRESSES_MAX: usize = 32;
/// Largest join request or response (bytes).
pub const JOIN_BYTES_MAX: usize = 64 * 1024;
/// Timeout from a joining broker's first packet to the response, which includes a metadata commit.
pub const JOIN_TIME_MAX: Duration = Duration::from_secs(20);
/// Join requests that one broker accepts in a burst.
pub const JOINS_AT_ONCE: u32 = 16;
/// After a burst, one more join request is accepted per this interval.
pub const JOIN_INTERVAL: Duration = Duration::from_secs(1);
/// Default validity of a join token.
pub const TOKEN_AGE_DEFAULT: Duration = Duration::from_secs(24 * 3600);
/// Host names and addresses in one broker's certificate.
pub const CERTIFICATE_NAMES_MAX: usize = 64;

/// Events waiting for one shard.
pub const SHARD_QUEUE_EVENTS: usize = 4096;
/// Events one shard applies before it flushes.
pub const SHARD_ROUND_EVENTS: usize = 1024;
/// Requests waiting for the metadata log.
pub const METADATA_QUEUE_REQUESTS: usize = 256;
/// Concurrent topic changes that the active controller's broker proposes for its clients; also the limit for
/// reports of opened or removed topics. Further ones wait in order.
pub const TOPIC_PROPOSALS_AT_ONCE: usize = 64;
/// Concurrent changes of permissions, users and quotas, which have a queue of their own.
pub const ACCESS_PROPOSALS_AT_ONCE: usize = 12;
/// A proposal forwarded to the controller counts this many times against those limits, because it also uses a stream.
pub const FORWARDED_PROPOSAL_WEIGHT: u32 = 3;
/// Largest metadata snapshot that is read (bytes). A partition takes about 50.
pub const METADATA_SNAPSHOT_BYTES_MAX: usize = 256 * 1024 * 1024;
/// Longest principal in a permission (bytes).
pub const PRINCIPAL_BYTES_MAX: usize = 256;
/// Most permissions that a cluster stores.
pub const ACLS_MAX: usize = 200_000;
/// Longest resource name in a permission (bytes).
pub const ACL_NAME_BYTES_MAX: usize = 255;
/// Longest host in a permission (bytes).
pub const ACL_HOST_BYTES_MAX: usize = 128;
/// Most filters in one DeleteAcls request. Kafka removes at most this many entries at once.
pub const ACL_FILTERS_MAX: usize = 10_000;
/// Most entries in one DeleteAcls response, which lists an entry for each filter that matches it.
pub const ACL_MATCHES_MAX: usize = ACLS_MAX;
/// Most entities with quotas that a cluster stores.
pub const QUOTA_ENTITIES_MAX: usize = 50_000;
/// Most groups with settings that a cluster stores.
pub const GROUP_CONFIGS_MAX: usize = 10_000;
/// The metadata record with every setting of one group stays below this size (bytes).
pub const GROUP_CONFIG_BYTES_MAX: usize = 3240;
/// Highest value of `share.partition.max.record.locks`.
pub const SHARE_LOCKS_MAX: u32 = 10_000;
/// Highest value of `share.delivery.count.limit`.
pub const SHARE_DELIVERY_LIMIT_MAX: u16 = 25;
/// Highest value of `share.record.lock.duration.ms`.
pub const SHARE_LOCK_DURATION_MAX: Duration = Duration::from_secs(60 * 60);
/// After this time without a fetch, a share partition's leader checks that the group was not reset.
pub const SHARE_RECHECK_AFTER: Duration = Duration::from_secs(1);
/// Most users of a cluster.
pub const USERS_MAX: usize = 50_000;
/// Most permissions, quota entries or users in one decision of the controller, and in one page of a native list.
pub const ACCESS_ITEMS_AT_ONCE: usize = 4096;
/// Longest user name: the limit of a certificate's common name.
pub const USER_NAME_BYTES_MAX: usize = 64;
/// Longest password.
pub const PASSWORD_BYTES_MAX: usize = 1024;
/// Longest salt of a SCRAM credential.
pub const SCRAM_SALT_BYTES_MAX: usize = 256;
/// Fewest iterations of a SCRAM credential.
pub const SCRAM_ITERATIONS_MIN: u32 = 4096;
/// Most iterations of a SCRAM credential.
pub const SCRAM_ITERATIONS_MAX: u32 = 16_384;
/// Longest request that carries an OAuth token.
pub const OAUTH_REQUEST_BYTES_MAX: usize = 32 * 1024;
/// Longest key set of an OAuth issuer.
pub const OAUTH_KEY_SET_BYTES_MAX: usize = 1024 * 1024;
/// A client with an OAuth token authenticates again at least this often.
pub const OAUTH_SESSION_TIME_MAX: Duration = Duration::from_secs(24 * 3600);
/// The `retention.ms` with which the audit topic is created.
pub const AUDIT_RETENTION_DEFAULT: Duration = Duration::from_secs(90 * 24 * 3600);
/// The lowest `retention.ms` of the audit topic.
pub const AUDIT_RETENTION_MIN: Duration = Duration::from_secs(7 * 24 * 3600);
/// A user's last-seen time is recorded at most this often.
pub const USER_SEEN_INTERVAL: Duration = Duration::from_secs(3600);
/// Warnings start at most this long before a certificate expires.
pub const CERTIFICATE_WARNING_TIME: Duration = Duration::from_secs(30 * 24 * 3600);
/// Most join tokens that a cluster stores, including used ones until they expire.
pub const TOKENS_MAX: usize = 1024;
/// The longest time for which a replaced password can stay valid.
pub const OLD_PASSWORD_TIME_MAX: Duration = Duration::from_secs(90 * 24 * 3600);
/// Longest validity of a join token.
pub const TOKEN_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);
/// Largest encrypted certificate authority in the metadata (bytes).
pub const AUTHORITY_BYTES_MAX: usize = 64 * 1024;
/// Longest serial number of a certificate (bytes), as in RFC 5280.
pub const CERTIFICATE_SERIAL_BYTES_MAX: usize = 20;
/// Most revoked certificates.
pub const REVOKED_CERTIFICATES_MAX: usize = 65_536;
/// Producer ids that the controller allocates to a broker at once.
pub const PRODUCER_ID_BLOCK: u64 = 1000;
/// The reports about mirrored partitions in one request to the controller.
pub const MIRROR_REPORTS_MAX: usize = 256;
/// The restore points of mirrors in one request to the controller (bytes). Topics that share transactions need one request.
pub const MIRROR_POINT_BYTES_MAX: usize = 2 * 1024 * 1024;
/// The archive heads in one request to the controller.
pub const ARCHIVE_HEADS_MAX: usize = 1024;
/// The partitions whose cut one request to the controller reports.
pub const ARCHIVE_CUTS_MAX: usize = 8192;
/// The accepted gaps that are listed for a mirrored partition.
pub const MIRROR_GAPS_MAX: usize = 16;
/// The transactions that are listed for a partition after its promotion has aborted them.
pub const MIRROR_ABORTED_MAX: usize = 256;
/// The warnings, or the reasons to wait, that a response about mirrors lists.
pub const MIRROR_SENTENCES_MAX: usize = 32;
/// Default session timeout: a broker without a heartbeat for this long is fenced.
pub const BROKER_SESSION_DEFAULT: Duration = Duration::from_secs(1);
/// Default interval between a broker's heartbeats.
pub const BROKER_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(200);
/// Default for the largest tolerated difference between brokers' wall clocks.
pub const CLOCK_OFFSET_MAX_DEFAULT: Duration = Duration::from_secs(30);
/// A wall clock that deviates this much from the elapsed monotonic time has jumped.
pub const CLOCK_JUMP_MIN: Duration = Duration::from_secs(10);
/// How often a broker polls for the controller's first verdict on its wall clock, while appends wait for it.
pub const CLOCK_VERDICT_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A standalone broker suspects its wall clock if it has advanced by more than this since the last start.
pub const CLOCK_RESTART_GAP_MAX: Duration = Duration::from_secs(24 * 3600);
/// How long a standalone broker suspends time-based retention after its wall clock jumped or became suspect.
pub const CLOCK_JUMP_SETTLE_TIME: Duration = Duration::from_secs(3600);
/// How long the status reports that a broker has refused a record for its timestamp.
pub const TIMESTAMP_REFUSAL_REPORT_TIME: Duration = Duration::from_secs(600);
/// Default delay before a returned preferred leader leads again.
pub const LEADER_RETURN_DEFAULT: Duration = Duration::from_secs(60);
/// Partitions that move back to their preferred leaders at once.
pub const LEADER_RETURN_PARTITIONS: usize = 32;
/// The pause between two rounds of moving partitions back to their preferred leaders.
pub const LEADER_RETURN_INTERVAL: Duration = Duration::from_secs(1);
/// How long a planned change of leader waits for the in-sync replicas to copy the records that were acknowledged with `acks=1`.
pub const HANDOVER_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long `acks=1` waits for the in-sync replicas once a change of leader is announced. The change must reach the leader in this time.
pub const HANDOVER_TIME_MAX: Duration = Duration::from_secs(8);
/// How long a leader that is about to be replaced holds back a batch without a producer id. It is below the request timeouts of clients.
pub const HANDOVER_HOLD_MAX: Duration = Duration::from_secs(4);
/// The most events that the metadata keep. A further one replaces the oldest.
pub const STORED_EVENTS_MAX: usize = 100;
/// The controller adds replicas to a partition, or adjusts a topic's settings, at most this often.
pub const TOPIC_MAINTENANCE_INTERVAL: Duration = Duration::from_millis(200);
/// Segment size of the metadata log (bytes). Entries that a snapshot covers are deleted by whole segments.
pub const METADATA_SEGMENT_BYTES: u64 = 4 * 1024 * 1024;
/// Timeout of a metadata change, after which its outcome is unknown.
pub const PROPOSE_TIME_MAX: Duration = Duration::from_secs(10);

/// Most voters of the metadata quorum. All other nodes are learners.
pub const CONTROLLERS_MAX: usize = 3;
/// A learner replaces a voter that is dead or drained for this many broker session timeouts.
pub const VOTER_ABSENCE_SESSIONS: u32 = 10;
/// By default, the replicas of a broker that stays fenced this long are rebuilt on others.
pub const REBUILD_AFTER_DEFAULT: Duration = Duration::from_secs(30 * 60);
/// A rebuild starts no further copy while this many partitions are being copied.
pub const REBUILD_COPIES_MAX: usize = 4;
/// Longest broker round trip that the Raft timeouts below allow. They grow with `cluster.round_trip_ms_max`.
pub const ROUND_TRIP_MAX_DEFAULT: Duration = Duration::from_millis(75);
/// Interval between the Raft leader's heartbeats.
pub const RAFT_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Lower bound of the randomized Raft election timeout.
pub const RAFT_ELECTION_TIME_MIN: Duration = Duration::from_millis(500);
/// Upper bound of the Raft election timeout, and the leader lease. The election timeout starts when the lease
/// ends, so a leader is missing for 1.2 s before it is replaced, which is longer than a broker's session.
pub const RAFT_ELECTION_TIME_MAX: Duration = Duration::from_millis(700);
/// The metadata log is snapshotted after this many entries.
pub const RAFT_SNAPSHOT_ENTRIES: u64 = 4096;
/// Entries sent to another node at once (bytes); one entry may exceed it.
pub const RAFT_APPEND_BYTES: usize = 1024 * 1024;
/// Size of one chunk of a snapshot that is sent to another node (bytes).
pub const RAFT_SNAPSHOT_PIECE_BYTES: usize = 1024 * 1024;
/// Timeout for a snapshot chunk's response. The last response waits until the whole snapshot is on disk.
pub const RAFT_SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(10);
/// How long a node that joins the metadata quorum waits for each response.
pub const RAFT_JOIN_TIME_MAX: Duration = Duration::from_secs(3);
/// Most fields in one Raft message, including those of its entries.
pub const RAFT_MESSAGE_ITEMS_MAX: usize = 256 * 1024;
/// Concurrent syncs and other file jobs.
pub const FLUSHERS: usize = 16;
/// Logs being opened, recovered or closed at once, in addition to the file jobs of open logs.
pub const OPENERS: usize = 16;
/// A sync that takes longer is logged.
pub const SLOW_SYNC_TIME: Duration = Duration::from_secs(1);

/// Longest group id (bytes).
pub const GROUP_ID_BYTES_MAX: usize = 255;
/// Longest member id (bytes).
pub const GROUP_MEMBER_ID_BYTES_MAX: usize = 128;
/// Longest instance id, rack, client name or host of a member (bytes).
pub const GROUP_TEXT_BYTES_MAX: usize = 255;
/// Most groups per user and offsets topic partition. One more evicts that user's least recently used group.
pub const GROUPS_MAX: usize = 16 * 1024;
/// Memory for one user's groups per offsets topic partition (bytes): about 500,000 offsets. Beyond it, the
/// user's least recently used groups are evicted. If all have members, the user can add no member or offset.
pub const GROUPS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// The groups of all users may total this many times one user's quota. Small users may add one more, so large ones cannot lock them out.
pub const GROUP_SHARED_USER_QUOTAS: usize = 2;
/// A user counts as *small*, and may use a coordinator's reserve, while it needs at most its quota divided by this.
pub const GROUP_SMALL_USER_DIVISOR: usize = 64;
/// Most members of one group.
pub const GROUP_MEMBERS_MAX: usize = 1000;
/// Most partitions of one broker that a member can read at once, unless its heartbeats say otherwise. It is
/// also the clients' default.
pub const GROUP_MEMBER_READS_DEFAULT: usize = 3392;
/// Most topics that one native member subscribes to.
pub const GROUP_TOPICS_MAX: usize = 256;
/// Most topics that one member of Kafka's consumer protocol subscribes to, by name and by pattern.
pub const GROUP_CONSUMER_TOPICS_MAX: usize = 4096;
/// Longest pattern that a member subscribes to (bytes).
pub const GROUP_PATTERN_BYTES_MAX: usize = 16 * 1024;
/// Memory for a compiled pattern, and as much again for matching it (bytes).
pub const GROUP_PATTERN_MEMORY_MAX: usize = 1024 * 1024;
/// Most partitions in all topics that a group's members subscribe to, checked at each join or subscription.
pub const GROUP_PARTITIONS_MAX: usize = 32 * 1024;
/// Most partitions for which one group has committed offsets.
pub const GROUP_OFFSETS_MAX: usize = 32 * 1024;
/// Largest size of one group's offsets in open transactions (bytes), so that the records that commit them fit one batch.
pub const GROUP_PENDING_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Producers whose last transaction marker a group coordinator remembers. A commit that predates a forgotten marker must be retried.
pub const GROUP_RECENT_MARKERS_MAX: usize = 4096;
/// Most protocols that a classic member supports.
pub const GROUP_PROTOCOLS_MAX: usize = 32;
/// Most bytes of a classic member's metadata for all its protocols, and most bytes of one assignment.
pub const GROUP_METADATA_BYTES_MAX: usize = 1024 * 1024;
/// Default time that an empty group waits for more members after its first classic member joins.
pub const GROUP_FIRST_REBALANCE_DELAY_DEFAULT: Duration = Duration::from_millis(500);
/// A new classic member whose join does not complete within this time is removed.
pub const GROUP_NEW_MEMBER_TIME_MAX: Duration = Duration::from_secs(5 * 60);
/// Most pending member ids that one coordinator has issued to classic members that have not joined yet.
pub const GROUP_PENDING_MEMBER_IDS_MAX: usize = 4096;
/// Longest metadata string of a committed offset (bytes), as in Kafka.
pub const COMMIT_METADATA_BYTES_MAX: usize = 4096;
/// Default session timeout of a group member.
pub const GROUP_SESSION_DEFAULT: Duration = Duration::from_secs(10);
/// Session timeout of a member of Kafka's consumer protocol, whose requests have no field for it. It is Kafka's default.
pub const GROUP_CONSUMER_SESSION: Duration = Duration::from_secs(45);
/// Shortest session timeout that a member may request.
pub const GROUP_SESSION_MIN: Duration = Duration::from_secs(1);
/// Longest session timeout that a member may request.
pub const GROUP_SESSION_MAX: Duration = Duration::from_secs(30 * 60);
/// Default rebalance timeout: a member that does not release revoked partitions within it is removed.
pub const GROUP_REBALANCE_DEFAULT: Duration = Duration::from_secs(60);
/// Longest rebalance timeout that a member may request. The shortest is its session timeout.
pub const GROUP_REBALANCE_MAX: Duration = Duration::from_secs(60 * 60);
/// Interval between a member's heartbeats, or a third of its session timeout if that is less.
pub const GROUP_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
/// The heartbeat interval during a rebalance, so that partitions are not without an owner for long.
pub const GROUP_HEARTBEAT_INTERVAL_MIN: Duration = Duration::from_millis(250);
/// After this time, a group without members and offsets is removed, as are the offsets of an unknown topic.
pub const GROUP_EMPTY_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// A new coordinator treats partitions added within this time as new: its predecessor may have missed them.
pub const GROUP_TAKEOVER_WINDOW: Duration = Duration::from_secs(10 * 60);
/// Interval between checks for expired committed offsets.
pub const OFFSETS_EXPIRY_INTERVAL: Duration = Duration::from_secs(10 * 60);
/// Concurrent appends of a group coordinator to its partition. Further records go into the next append.
pub const GROUP_APPENDS_MAX: usize = 4;
/// A group coordinator stops filling an append of this size (bytes). One request's records may exceed it.
pub const GROUP_APPEND_BYTES: usize = 1024 * 1024;
/// Most queued appends of a group coordinator. While the queue is full, it accepts no request.
pub const GROUP_QUEUED_APPENDS_MAX: usize = 4;

/// A broker warns if its limit of open files is below this. Each active partition needs one.
pub const DESCRIPTORS_MIN: u64 = 4096;

/// Smallest segment (bytes).
pub const SEGMENT_BYTES_MIN: u64 = 64 * 1024;
/// Default segment (bytes).
pub const SEGMENT_BYTES_DEFAULT: u64 = 128 * 1024 * 1024;
/// Default age at which a segment is sealed although it is not full.
pub const SEGMENT_AGE_DEFAULT: Duration = Duration::from_secs(7 * 24 * 3600);
/// Largest segment (bytes); positions within one fit 32 bits.
pub const SEGMENT_BYTES_MAX: u64 = 1024 * 1024 * 1024;
/// The most recently written bytes, over all logs, that are assumed to be still in the page cache.
pub const RECENT_BYTES: u64 = 1024 * 1024 * 1024;
/// The largest share of [`RECENT_BYTES`] for one log.
pub const LOG_RECENT_BYTES: u64 = 64 * 1024 * 1024;
/// Segments mapped at once, broker-wide (vm.max_map_count is 65,530).
pub const MAPS_MAX: usize = 32_768;
/// Most segments in one partition's manifest.
pub const SEGMENTS_MAX: usize = 65_536;
/// One offset-index and one time-index entry for about this many bytes of log.
pub const INDEX_INTERVAL_BYTES: u64 = 16 * 1024;
/// Most entries in one segment's index. Beyond them the index is only sparser.
pub const INDEX_ENTRIES_MAX: usize = 1024 * 1024;
/// Most leader epochs that one partition keeps. The oldest are dropped first.
pub const LEADER_EPOCHS_MAX: usize = 65_536;
/// Most keys in the offset map of one compaction, of which each shard runs one: 25 MiB at 25 bytes per key. A
/// log with more new keys is compacted in parts.
pub const COMPACTION_KEYS_MAX: usize = (1 << 20) / 8 * 7;
/// Broker-wide read rate of compaction (bytes per second). It writes less than it reads.
pub const COMPACTION_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;
/// An active segment smaller than this (bytes) is not rolled just for compaction.
pub const COMPACTION_SEAL_BYTES_MIN: u64 = 1024 * 1024;
/// Compaction needs disk space for all its input plus this much (bytes), because appends continue meanwhile.
pub const COMPACTION_DISK_RESERVE_BYTES: u64 = 64 * 1024 * 1024;
/// The delay before retrying a compaction that lacked disk space or file descriptors.
pub const COMPACTION_RETRY_INTERVAL: Duration = Duration::from_secs(600);
/// Entries (16 bytes each) that a partition's key index buffers before it writes a file. The index derives its other limits from this.
pub const KEY_INDEX_RUN_ENTRIES: usize = 16 * 1024;
/// Largest snapshot of one partition's producer state (bytes). Without transactions it has at most 4 MiB.
pub const PRODUCER_SNAPSHOT_BYTES_MAX: usize = (4096 + 320) * 1024;
/// A partition moves the ranges of its aborted transactions from memory to a file in groups of this many, of 32 bytes each.
pub const ABORTED_BLOCK_ENTRIES: usize = 1024;
/// A checkpoint is written after about this many synced bytes, which bounds how much recovery reads.
pub const CHECKPOINT_INTERVAL_BYTES: u64 = 64 * 1024 * 1024;

/// Bytes of records a producer buffers before `send` waits, by default.
pub const PRODUCER_MEMORY_BYTES_DEFAULT: usize = 64 * 1024 * 1024;
/// Bytes of frames a consumer buffers over all its partitions, by default.
pub const CONSUMER_MEMORY_BYTES_DEFAULT: usize = 32 * 1024 * 1024;
/// Longest line that `quire produce` reads: the largest batch in base64 or escaped, with room to spare (bytes).
pub const INPUT_LINE_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;
/// Largest configuration file (bytes).
pub const CONFIG_FILE_BYTES_MAX: u64 = 1024 * 1024;
/// Largest file of certificates or keys (bytes). A system's bundle of roots has a few hundred KiB.
pub const PEM_FILE_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// Largest file of reports that `quire bench compare` reads (bytes).
pub const BENCH_REPORT_BYTES_MAX: u64 = 256 * 1024 * 1024;
/// Records that `quire produce` parses ahead of the producer.
pub const INPUT_RECORDS_AHEAD: usize = 4096;
/// Bytes of records that `quire produce` parses ahead of the producer.
pub const INPUT_BYTES_AHEAD: usize = INPUT_LINE_BYTES_MAX;
/// Most unacknowledged records of `quire produce`, unless the topic has hundreds of partitions and the cluster keeps up.
pub const PRODUCE_OUTSTANDING_RECORDS: usize = 65_536;
/// The fewest bytes that a consumer allows the broker to send ahead for one partition.
pub const CONSUMER_CREDIT_BYTES_MIN: u64 = 4 * 1024;

/// Longest transactional id (bytes), as in Kafka.
pub const TRANSACTIONAL_ID_BYTES_MAX: usize = i16::MAX as usize;
/// After this time without a transaction, a transactional id is removed.
pub const TRANSACTIONAL_ID_RETENTION: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// Longest transaction timeout that a producer may request. It is the default of Flink's sink.
pub const TRANSACTION_TIMEOUT_MAX: Duration = Duration::from_secs(60 * 60);
/// Most partitions and groups in one transaction.
pub const TRANSACTION_PARTICIPANTS_MAX: usize = 32 * 1024;
/// Partitions of `__transaction_state`, each with one transaction coordinator.
pub const TRANSACTIONS_PARTITIONS: u32 = 16;
/// Memory for the transactional ids of one coordinator (bytes).
pub const TRANSACTIONS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// One user's quota is [`TRANSACTIONS_BYTES_MAX`] divided by this. One quota is reserved for small users ([`GROUP_SMALL_USER_DIVISOR`]).
pub const TRANSACTION_USER_QUOTAS: usize = 4;
/// Largest list of transactional ids that one broker builds for a native client (bytes).
pub const TRANSACTION_LIST_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Longest delay of a commit's markers for a cut of the archive. The cut is then given up.
pub const CUT_HOLD_TIME_MAX: Duration = Duration::from_millis(250);
/// Longest wait for a transaction's markers. After it, a commit or abort that is already decided succeeds; other requests must retry.
pub const TRANSACTION_WAIT_MAX: Duration = Duration::from_secs(1);
/// Most requests that wait for the markers of one transaction.
pub const TRANSACTION_PARKED_MAX: usize = 64;
/// Delay before a transaction's completion is stored. If the next transaction starts sooner, its record makes that write unnecessary.
pub const TRANSACTION_COMPLETION_DELAY: Duration = Duration::from_millis(250);
/// How long a broker waits for the commit of a marker before it reports a failure.
pub const MARKER_COMMIT_TIME_MAX: Duration = Duration::from_secs(3);
/// A coordinator sends a marker again if it has no result after this time.
pub const MARKER_RESULT_TIME_MAX: Duration = Duration::from_secs(5);
/// First pause before a failed marker is sent again; it doubles with each failure.
pub const MARKER_RETRY_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Longest pause before a failed marker is sent again.
pub const MARKER_RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Most markers in one request between brokers.
pub const MARKERS_PER_REQUEST_MAX: usize = 1024;

/// Most requests queued for one group coordinator, and most that wait for its log. It then accepts no more.
pub const GROUP_REQUESTS_MAX: usize = 1024;
/// Timeout for a coordinator's response, after which the outcome is unknown. Longer than a dead follower
/// takes to leave the ISR.
pub const GROUP_RESPONSE_TIME_MAX: Duration = Duration::from_secs(10);
/// How long listing groups waits for a coordinator before it reports it as unresponsive.
pub const GROUP_LIST_TIME_MAX: Duration = Duration::from_secs(1);
/// Partitions of the offsets topic, each with one group coordinator. A group id always maps to the same one.
pub const OFFSETS_PARTITIONS: u32 = 16;
/// Segment size of the offsets topic (bytes). It is small, because only sealed segments are compacted, and a coordinator loads them all.
pub const OFFSETS_SEGMENT_BYTES: u64 = 16 * 1024 * 1024;

const _: () = {
    assert!(MESSAGE_BYTES_DEFAULT <= BATCH_BYTES_MAX);
    assert!(BATCH_BYTES_TARGET <= MESSAGE_BYTES_DEFAULT);
    assert!(BATCH_BYTES_MAX <= VALIDATION_TURN_BYTES);
    assert!(VALIDATION_TURN_BYTES <= DECOMPRESSION_BUFFER_BYTES_MAX);
    assert!(DECOMPRESSION_BUFFER_BYTES_MAX <= BATCH_DECOMPRESSED_BYTES_MAX);
    assert!(BATCH_BYTES_MAX as u64 <= CONSUME_CREDIT_BYTES_MAX);
    assert!(HELLO_BYTES_MAX <= RPC_BYTES_MAX);
    assert!(KEY_PAGE_BYTES_MAX < RPC_BYTES_MAX && LOOKUP_KEY_BYTES_MAX <= u16::MAX as usize);
    assert!(STREAMS_FOR_REQUESTS as usize <= RPC_CONNECTION_REQUESTS);
    // A stalled client is detected before a waiting batch is rejected.
    assert!(STALL_CHECK_INTERVAL.as_millis() < PRODUCE_MEMORY_WAIT_MAX.as_millis());
    assert!(2 * STALL_TIME_MAX.as_millis() < KAFKA_RESPONSE_WAIT_MAX.as_millis());
    assert!(RAFT_APPEND_BYTES < RPC_BYTES_MAX && RAFT_SNAPSHOT_PIECE_BYTES < RPC_BYTES_MAX);
    assert!(RAFT_HEARTBEAT_INTERVAL.as_millis() * 3 < RAFT_ELECTION_TIME_MIN.as_millis());
    assert!(RAFT_ELECTION_TIME_MIN.as_millis() < RAFT_ELECTION_TIME_MAX.as_millis());
    assert!(HANDOVER_WAIT_MAX.as_secs() < HANDOVER_HOLD_MAX.as_secs());
    assert!(SEGMENT_BYTES_MIN <= METADATA_SEGMENT_BYTES);
    // The largest permission, with its principal's type and its framing. A quota entry is smaller.
    let acl_bytes = PRINCIPAL_BYTES_MAX + ACL_NAME_BYTES_MAX + ACL_HOST_BYTES_MAX + 100;
    assert!(RAFT_APPEND_BYTES + ACCESS_ITEMS_AT_ONCE * acl_bytes < RPC_BYTES_MAX);
    let access_bytes = (ACLS_MAX + QUOTA_ENTITIES_MAX) * acl_bytes + USERS_MAX * 1024;
    assert!(access_bytes + GROUP_CONFIGS_MAX * GROUP_CONFIG_BYTES_MAX < METADATA_SNAPSHOT_BYTES_MAX);
    assert!(GROUP_CONFIGS_MAX * (GROUP_ID_BYTES_MAX + 8) < RPC_BYTES_MAX);
    // The status of a certificate authority's rotation can name every user, and must fit one response.
    assert!(USERS_MAX * (USER_NAME_BYTES_MAX + 8) < RPC_BYTES_MAX);
    // These proposals must leave room for heartbeats and ISR changes, which use the same connection and the same queue.
    let proposals = 2 * TOPIC_PROPOSALS_AT_ONCE + ACCESS_PROPOSALS_AT_ONCE;
    let forwarded = proposals / FORWARDED_PROPOSAL_WEIGHT as usize;
    assert!(forwarded < PEER_REQUESTS_MAX as usize);
    assert!(proposals + (CONTROLLERS_MAX - 1) * forwarded < METADATA_QUEUE_REQUESTS);
    assert!(BATCH_BYTES_MAX < INPUT_LINE_BYTES_MAX && INPUT_LINE_BYTES_MAX <= INPUT_BYTES_AHEAD);
    assert!(INPUT_BYTES_AHEAD <= u32::MAX as usize);
    assert!(TOPIC_PARTITIONS_MAX as usize <= RPC_REQUEST_ITEMS_MAX);
    assert!(SEGMENT_BYTES_MIN <= SEGMENT_BYTES_DEFAULT && SEGMENT_BYTES_DEFAULT <= SEGMENT_BYTES_MAX);
    assert!(SEGMENT_BYTES_MAX + (BATCH_BYTES_MAX as u64) < u32::MAX as u64);
    assert!(TOPIC_PARTITIONS_MAX <= BROKER_PARTITIONS_MAX);
    assert!(FETCH_CREDIT_BYTES_MIN <= FETCH_CREDIT_BYTES_MAX);
    assert!(FETCH_CREDIT_BYTES_MAX <= REPLICA_MEMORY_BYTES);
    assert!(BATCH_BYTES_MAX <= PRODUCE_MEMORY_BYTES_DEFAULT);
    assert!(BATCH_BYTES_MAX < KAFKA_PRODUCE_BYTES_MAX);
    // One Kafka request can name every partition of a broker, even if each is in a topic of its own.
    assert!(2 * BROKER_PARTITIONS_MAX as usize <= KAFKA_REQUEST_ITEMS_MAX);
    assert!(READ_BYTES_MAX <= KAFKA_FETCH_BYTES_MAX && RPC_BYTES_MAX <= KAFKA_PRODUCE_BYTES_MAX);
    assert!(BATCH_BYTES_MAX <= COLD_READ_MEMORY_BYTES_DEFAULT);
    assert!(PRODUCER_IDLE_TIME.as_secs() < PRODUCER_EXPIRY.as_secs());
    assert!(PRODUCER_MEMORY_BYTES_DEFAULT <= PRODUCE_MEMORY_BYTES_DEFAULT / PRODUCE_MEMORY_SHARES);
    assert!(BATCH_BYTES_TARGET <= PRODUCER_MEMORY_BYTES_DEFAULT);
    assert!(SEND_WINDOW_BYTES_MIN <= SEND_WINDOW_BYTES_MAX);
    assert!(STREAMS_BEFORE_HELLO < STREAMS_INITIAL && STREAMS_INITIAL <= STREAMS_MAX);
    assert!(2 * STREAMS_FOR_REQUESTS < STREAMS_MAX);
    assert!(RPC_BYTES_MAX <= RPC_CONNECTION_BYTES && RPC_CONNECTION_BYTES <= RPC_MEMORY_BYTES);
    // Hello is bounded by its connection alone.
    assert!(HELLO_BYTES_MAX * STREAMS_BEFORE_HELLO as usize <= RPC_CONNECTION_BYTES);
    // A window holds many packets, so that acknowledgements return while more are sent.
    assert!(16 * UDP_PAYLOAD_BYTES_MAX as u64 <= SEND_WINDOW_BYTES_MIN);
    assert!(STREAM_WINDOW_BYTES <= CONNECTION_WINDOW_BYTES);
    assert!(KEEP_ALIVE_INTERVAL.as_millis() * 3 < IDLE_TIME_MAX.as_millis());
    assert!(HELLO_BYTES_MAX <= PEER_MESSAGE_BYTES_MAX && PEER_MESSAGE_BYTES_MAX <= PEER_CONNECTION_BYTES);
    assert!(PEER_RETRY_PAUSE_MIN.as_millis() <= PEER_RETRY_PAUSE_MAX.as_millis());
    assert!(PEER_CONNECT_TIME_MAX.as_millis() < PEER_CONTROL_IDLE_TIME_MAX.as_millis());
    // A restarted broker's old and new process both fit, each with its connections for replication, control and transactions.
    assert!(2 * (PEER_DATA_CONNECTIONS + 2) <= CONNECTIONS_PER_PEER_MAX);
    assert!(MARKER_COMMIT_TIME_MAX.as_millis() < MARKER_RESULT_TIME_MAX.as_millis());
    assert!(MARKERS_PER_REQUEST_MAX * (GROUP_ID_BYTES_MAX + 64) <= PEER_MESSAGE_BYTES_MAX);
    assert!(
        TRANSACTION_PARTICIPANTS_MAX * (GROUP_ID_BYTES_MAX + 64) + 2 * GROUP_APPEND_BYTES <= BATCH_BYTES_MAX
    );
    assert!(CONNECTIONS_PER_PEER_MAX <= PEER_CONNECTIONS_MAX);
    assert!(CLIENT_IDLE_TIME_MAX.as_millis() <= IDLE_TIME_MAX.as_millis());
    assert!(MAPS_MAX < 65_530);
    assert!(BROKER_HEARTBEAT_INTERVAL.as_millis() * 3 < BROKER_SESSION_DEFAULT.as_millis());
    assert!(GROUP_SESSION_MIN.as_millis() <= GROUP_SESSION_DEFAULT.as_millis());
    assert!(GROUP_SESSION_DEFAULT.as_millis() <= GROUP_REBALANCE_DEFAULT.as_millis());
    assert!(GROUP_SESSION_MAX.as_millis() <= GROUP_REBALANCE_MAX.as_millis());
    assert!(GROUP_HEARTBEAT_INTERVAL_MIN.as_millis() * 3 < GROUP_SESSION_MIN.as_millis());
    assert!(GROUP_REBALANCE_MAX.as_millis() <= u32::MAX as u128);
    assert!(REPLICA_LAG_DEFAULT.as_millis() < GROUP_RESPONSE_TIME_MAX.as_millis());
    assert!(GROUP_LIST_TIME_MAX.as_millis() < GROUP_RESPONSE_TIME_MAX.as_millis());
    // All the offsets of a group fit one batch as tombstones: a key has 25 bytes and the group id.
    assert!(GROUP_OFFSETS_MAX * (GROUP_ID_BYTES_MAX + 64) + GROUP_APPEND_BYTES <= BATCH_BYTES_MAX);
    // The tombstones of its pending offsets fit beside them.
    assert!(
        GROUP_OFFSETS_MAX * (GROUP_ID_BYTES_MAX + 64) + GROUP_PENDING_BYTES_MAX + GROUP_APPEND_BYTES
            <= BATCH_BYTES_MAX
    );
    // The largest batch: earlier pending records, plus the target assignment of a whole group.
    assert!(RPC_BYTES_MAX + GROUP_APPEND_BYTES + GROUP_PARTITIONS_MAX * 64 <= BATCH_BYTES_MAX);
    // A classic member fits beside earlier pending records.
    assert!(2 * GROUP_METADATA_BYTES_MAX + GROUP_APPEND_BYTES + 1024 * 1024 <= BATCH_BYTES_MAX);
    assert!(LOG_RECENT_BYTES <= RECENT_BYTES);
    // Read-ahead is renewed halfway, and is then still ahead of the next read.
    assert!(READ_AHEAD_BYTES / 2 > READ_BYTES_MAX as u64);
};
