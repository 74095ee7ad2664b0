// The job of invoicing.py in Confluent's JavaScript client. Arguments: brokers, replicas.
const { once } = require('node:events')
const { Kafka } = require('@confluentinc/kafka-javascript').KafkaJS

async function main(brokers, replicas) {
  const terminated = once(process, 'SIGTERM')
  const kafka = new Kafka({ 'bootstrap.servers': brokers })
  const admin = kafka.admin()
  const producer = kafka.producer({ 'enable.idempotence': true })
  const consumer = kafka.consumer({ 'group.id': 'billing', 'auto.offset.reset': 'earliest', 'auto.commit.interval.ms': 500 })
  for (const client of [admin, producer, consumer]) await client.connect()

  const topics = await admin.listTopics({ timeout: 60000 })
  console.log('topics:', ...topics)
  if (!topics.includes('invoices')) {
    await admin.createTopics({ topics: [{ topic: 'invoices', numPartitions: 2, replicationFactor: Number(replicas) }], timeout: 60000 })
  }

  await consumer.subscribe({ topics: [/^order.*/] })
  await consumer.run({
    eachMessage: ({ message }) =>
      producer.send({ topic: 'invoices', messages: [{ key: message.key, value: `invoice for ${message.value}` }] }),
  })
  await terminated
  for (const client of [consumer, producer, admin]) await client.disconnect()
}

main(...process.argv.slice(2))
