/* The librdkafka load of benches/racing/run: `load ACTION BROKERS TOPIC COUNT` prints the seconds that COUNT records took.
 * Each record starts with its number, and the consumer checks it. Connecting is not timed.
 *
 *   produce, consume
 *   idempotent   produces with idempotence
 *   transact     produces in transactions, and commits every 100 ms
 *   commits      runs COUNT transactions of one record in each of two partitions, and prints the seconds of each
 *   waits        does the same without transactions */
#include <librdkafka/rdkafka.h>
#include <stdlib.h>
#include <string.h>
#include <time.h>

enum { RECORD_BYTES = 1024, TIMEOUT_MS = 60000, COMMIT_INTERVAL_MS = 100 };

/* The producer's queue holds more than the five requests that may be in flight. */
static const char *PRODUCER[] = {"acks", "all", "max.in.flight", "5", "linger.ms", "5", "batch.size", "1000000",
                                 "queue.buffering.max.kbytes", "16384", NULL};
/* By default a consumer with a full queue pauses for a second. */
static const char *CONSUMER[] = {"fetch.queue.backoff.ms", "1", "fetch.wait.max.ms", "10", NULL};

static int64_t done;
static char value[RECORD_BYTES];

static void fail(const char *why) {
    fprintf(stderr, "after %lld records: %s\n", (long long)done, why);
    exit(1);
}

static double now(void) {
    struct timespec time;
    clock_gettime(CLOCK_MONOTONIC, &time);
    return time.tv_sec + time.tv_nsec / 1e9;
}

static void check(rd_kafka_error_t *error) {
    if (error) fail(rd_kafka_error_string(error));
}

static void delivered(rd_kafka_t *client, const rd_kafka_message_t *message, void *unused) {
    if (message->err) fail(rd_kafka_err2str(message->err));
    done++;
}

static void received(rd_kafka_message_t *message, void *unused) {
    if (message->err) fail(rd_kafka_message_errstr(message));
    if (message->len != RECORD_BYTES || memcmp(message->payload, &done, sizeof done)) fail("an unexpected record");
    done++;
}

static void send_record(rd_kafka_t *client, rd_kafka_topic_t *topic, int partition, int64_t number) {
    memcpy(value, &number, sizeof number);
    while (rd_kafka_produce(topic, partition, RD_KAFKA_MSG_F_COPY, value, sizeof value, NULL, 0, NULL)) {
        if (rd_kafka_last_error() != RD_KAFKA_RESP_ERR__QUEUE_FULL) fail(rd_kafka_err2str(rd_kafka_last_error()));
        rd_kafka_poll(client, 100);
    }
}

static void produce(rd_kafka_t *client, rd_kafka_topic_t *topic, int64_t count) {
    for (int64_t number = 0; number < count; number++) send_record(client, topic, 0, number);
    rd_kafka_flush(client, TIMEOUT_MS);
}

static void transact(rd_kafka_t *client, rd_kafka_topic_t *topic, int64_t count) {
    for (int64_t number = 0; number < count;) {
        double end = now() + COMMIT_INTERVAL_MS / 1e3;
        check(rd_kafka_begin_transaction(client));
        while (number < count && now() < end) send_record(client, topic, 0, number++);
        check(rd_kafka_commit_transaction(client, TIMEOUT_MS));
    }
}

static void commits(rd_kafka_t *client, rd_kafka_topic_t *topic, int64_t count) {
    for (int64_t number = 0; number < count; number++) {
        double start = now();
        check(rd_kafka_begin_transaction(client));
        for (int partition = 0; partition < 2; partition++) send_record(client, topic, partition, number);
        check(rd_kafka_commit_transaction(client, TIMEOUT_MS));
        printf("%f\n", now() - start);
    }
}

static void waits(rd_kafka_t *client, rd_kafka_topic_t *topic, int64_t count) {
    for (int64_t number = 0; number < count; number++) {
        double start = now();
        for (int partition = 0; partition < 2; partition++) send_record(client, topic, partition, number);
        rd_kafka_flush(client, TIMEOUT_MS);
        printf("%f\n", now() - start);
    }
}

static void consume(rd_kafka_topic_t *topic, int64_t count) {
    if (rd_kafka_consume_start(topic, 0, 0)) fail(rd_kafka_err2str(rd_kafka_last_error()));
    while (done < count && rd_kafka_consume_callback(topic, 0, TIMEOUT_MS, received, NULL) > 0) {}
}

static rd_kafka_t *new_client(int is_producer, const char *brokers, const char *setting, const char *given) {
    char error[512];
    rd_kafka_conf_t *config = rd_kafka_conf_new();
    if (rd_kafka_conf_set(config, "bootstrap.servers", brokers, error, sizeof error)) fail(error);
    for (const char **pair = is_producer ? PRODUCER : CONSUMER; *pair; pair += 2)
        if (rd_kafka_conf_set(config, pair[0], pair[1], error, sizeof error)) fail(error);
    if (setting && rd_kafka_conf_set(config, setting, given, error, sizeof error)) fail(error);
    if (is_producer) rd_kafka_conf_set_dr_msg_cb(config, delivered);
    rd_kafka_t *client = rd_kafka_new(is_producer ? RD_KAFKA_PRODUCER : RD_KAFKA_CONSUMER, config, error, sizeof error);
    if (!client) fail(error);
    return client;
}

int main(int argc, char **argv) {
    if (argc != 5) fail("usage: load produce|consume|idempotent|transact|commits|waits BROKERS TOPIC COUNT");
    int is_consume = !strcmp(argv[1], "consume"), is_idempotent = !strcmp(argv[1], "idempotent");
    int is_transact = !strcmp(argv[1], "transact"), is_commits = !strcmp(argv[1], "commits");
    int is_waits = !strcmp(argv[1], "waits"), times_each = is_commits || is_waits;
    int64_t count = atoll(argv[4]), low, high;
    for (int at = 0; at < RECORD_BYTES; at++) value[at] = rand();
    rd_kafka_t *client = is_transact || is_commits ? new_client(1, argv[2], "transactional.id", argv[3])
                         : is_idempotent           ? new_client(1, argv[2], "enable.idempotence", "true")
                                                   : new_client(!is_consume, argv[2], NULL, NULL);
    rd_kafka_topic_t *topic = rd_kafka_topic_new(client, argv[3], NULL);
    rd_kafka_resp_err_t error = rd_kafka_query_watermark_offsets(client, argv[3], 0, &low, &high, TIMEOUT_MS);
    if (error) fail(rd_kafka_err2str(error));
    if (is_transact || is_commits) check(rd_kafka_init_transactions(client, TIMEOUT_MS));
    /* A first record waits for the producer id and the topic's metadata. */
    if (is_transact || is_commits) transact(client, topic, 1);
    if (is_idempotent || is_waits) produce(client, topic, 1);
    done = 0;

    double start = now();
    if (is_consume) consume(topic, count);
    else if (is_transact) transact(client, topic, count);
    else if (is_commits) commits(client, topic, count);
    else if (is_waits) waits(client, topic, count);
    else produce(client, topic, count);
    if (done != (times_each ? 2 * count : count)) fail("not the expected number of records");
    if (!times_each) printf("%f\n", now() - start);
    fflush(stdout);
    _Exit(0); /* librdkafka's threads still run */
}
