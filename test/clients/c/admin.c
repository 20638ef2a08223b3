// The "admin" job for librdkafka, which kcat lacks: admin BOOTSTRAP TOPIC OTHER creates TOPIC, adds a
// partition, describes the configs of OTHER and deletes TOPIC. It exits with 1 after the first error.
//
// The declarations repeat librdkafka's stable ABI, so that the library that kcat installs is enough.
#include <stdio.h>
#include <stdlib.h>

void *rd_kafka_conf_new(void);
int rd_kafka_conf_set(void *conf, const char *name, const char *value, char *error, size_t size);
void *rd_kafka_new(int type, void *conf, char *error, size_t size);
void *rd_kafka_queue_new(void *client);
void *rd_kafka_queue_poll(void *queue, int timeout_ms);
int rd_kafka_event_error(void *event);
const char *rd_kafka_err2str(int code);
int rd_kafka_topic_result_error(const void *result);

void *rd_kafka_NewTopic_new(const char *topic, int partitions, int replicas, char *error, size_t size);
void *rd_kafka_NewPartitions_new(const char *topic, size_t total, char *error, size_t size);
void *rd_kafka_ConfigResource_new(int type, const char *name);
void *rd_kafka_DeleteTopic_new(const char *topic);
int rd_kafka_ConfigResource_error(const void *resource);

typedef void send_fn(void *client, void **items, size_t count, const void *options, void *queue);
typedef const void **results_fn(const void *event, size_t *count);
send_fn rd_kafka_CreateTopics, rd_kafka_CreatePartitions, rd_kafka_DescribeConfigs, rd_kafka_DeleteTopics;
results_fn rd_kafka_CreateTopics_result_topics, rd_kafka_CreatePartitions_result_topics,
    rd_kafka_DescribeConfigs_result_resources, rd_kafka_DeleteTopics_result_topics;

enum { PRODUCER = 0, RESOURCE_TOPIC = 2, TIMED_OUT = -185, TIMEOUT_MS = 60000 };

static void *client, *queue;

static void step(const char *name, send_fn *send, void *item, results_fn *results, int (*error_of)(const void *)) {
  size_t count;
  send(client, &item, 1, NULL, queue);
  void *event = rd_kafka_queue_poll(queue, TIMEOUT_MS);
  int code = event ? rd_kafka_event_error(event) : TIMED_OUT;
  if (code || (code = error_of(results(event, &count)[0]))) {
    fprintf(stderr, "%s: %s\n", name, rd_kafka_err2str(code));
    exit(1);
  }
  printf("did %s\n", name);
}

int main(int argc, char **argv) {
  char error[512];
  void *conf = rd_kafka_conf_new();
  if (argc != 4 || rd_kafka_conf_set(conf, "bootstrap.servers", argv[1], error, sizeof error) ||
      !(client = rd_kafka_new(PRODUCER, conf, error, sizeof error))) {
    return 2;
  }
  queue = rd_kafka_queue_new(client);
  const char *topic = argv[2];
  step("create-topic", rd_kafka_CreateTopics, rd_kafka_NewTopic_new(topic, 1, 1, error, sizeof error),
       rd_kafka_CreateTopics_result_topics, rd_kafka_topic_result_error);
  step("create-partitions", rd_kafka_CreatePartitions, rd_kafka_NewPartitions_new(topic, 2, error, sizeof error),
       rd_kafka_CreatePartitions_result_topics, rd_kafka_topic_result_error);
  step("describe-config", rd_kafka_DescribeConfigs, rd_kafka_ConfigResource_new(RESOURCE_TOPIC, argv[3]),
       rd_kafka_DescribeConfigs_result_resources, rd_kafka_ConfigResource_error);
  step("delete-topic", rd_kafka_DeleteTopics, rd_kafka_DeleteTopic_new(topic),
       rd_kafka_DeleteTopics_result_topics, rd_kafka_topic_result_error);
  return 0;
}
