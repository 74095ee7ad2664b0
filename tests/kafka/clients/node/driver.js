// The driver for kafkajs. card/driver.py describes the protocol.
const readline = require('node:readline')
const { PassThrough } = require('node:stream')
const { Kafka, CompressionTypes, ConfigResourceTypes, Partitioners } = require('kafkajs')

const bytes = hex => (hex === null ? null : Buffer.from(hex, 'hex'))
const hex = bytes => (bytes === null ? null : bytes.toString('hex'))
const entries = settings => Object.entries(settings).map(([name, value]) => ({ name, value }))
const retry = { retries: 100, initialRetryTime: 100, maxRetryTime: 500 }

async function connected(client, use) {
  await client.connect()
  try {
    return await use(client)
  } finally {
    await client.disconnect()
  }
}

function message({ key, value, partition, timestamp, headers }) {
  const byName = {}
  for (const [name, data] of headers) (byName[name] ??= []).push(bytes(data))
  return { key: bytes(key), value: bytes(value), partition, timestamp: timestamp ?? undefined, headers: byName }
}

function produce(kafka, { topic, acks, codec, idempotent, input, emit }) {
  const compression = { none: CompressionTypes.None, gzip: CompressionTypes.GZIP }[codec]
  return connected(kafka.producer({ idempotent, retry, createPartitioner: Partitioners.DefaultPartitioner }), async producer => {
    let number = 0
    for await (const record of input) {
      const [place] = await producer.send({ topic, acks, compression, messages: [message(record)] })
      emit('acknowledged', [number++, place?.partition, Number(place?.baseOffset)])
    }
  })
}

function transact(kafka, { topic, source, input, emit }) {
  const options = { transactionalId: topic, maxInFlightRequests: 1, retry, createPartitioner: Partitioners.DefaultPartitioner }
  return connected(kafka.producer({ idempotent: true, ...options }), async producer => {
    let [number, transaction] = [0, null]
    const steps = {
      begin: async () => (transaction = await producer.transaction()),
      commit: () => transaction.commit(),
      abort: () => transaction.abort(),
      offset: ({ offset }) => {
        const topics = [{ topic: source, partitions: [{ partition: 0, offset: String(offset) }] }]
        return transaction.sendOffsets({ consumerGroupId: source, topics })
      },
    }
    emit('stepped')
    for await (const record of input) {
      if (record.step) {
        await steps[record.step](record)
        emit('stepped')
      } else {
        const [place] = await transaction.send({ topic, messages: [message(record)] })
        emit('acknowledged', [number++, place.partition, Number(place.baseOffset)])
      }
    }
  })
}

// Returns the function that commits after each record.
async function committer(kafka, consumer, { id, topic, commits }) {
  if (commits === 'manual') return (partition, offset) => consumer.commitOffsets([{ topic, partition, offset }])
  if (commits !== 'transactional') return () => {}
  const producer = kafka.producer({ transactionalId: `${topic}-${id}`, maxInFlightRequests: 1, idempotent: true })
  await producer.connect()
  return async (partition, offset) => {
    const transaction = await producer.transaction()
    await transaction.sendOffsets({ consumerGroupId: topic, topics: [{ topic, partitions: [{ partition, offset }] }] })
    await transaction.commit()
  }
}

function join(kafka, job, groupId = job.topic) {
  const { topic, pattern, commit, commits = 'automatic', input, emit } = job
  return connected(kafka.consumer({ groupId, retry, heartbeatInterval: 300, maxWaitTimeInMs: 300 }), async consumer => {
    let owned = []
    consumer.on(consumer.events.GROUP_JOIN, ({ payload }) => {
      emit('revoked', owned)
      owned = payload.memberAssignment[topic] ?? []
      emit('assigned', owned)
    })
    consumer.on(consumer.events.CRASH, ({ payload }) => payload.restart || emit('failed', String(payload.error)))
    const commitRecord = await committer(kafka, consumer, job)
    const eachMessage = async ({ partition, message }) => {
      const headers = Object.entries(message.headers).flatMap(([name, all]) => [all].flat().map(data => [name, hex(data)]))
      const [offset, timestamp] = [message.offset, message.timestamp].map(Number)
      emit('record', { partition, offset, timestamp, key: hex(message.key), value: hex(message.value), headers })
      await commitRecord(partition, String(offset + 1))
    }
    await consumer.subscribe({ topics: [pattern ? new RegExp(pattern) : topic], fromBeginning: true })
    await consumer.run({ autoCommit: commit === null && commits === 'automatic', eachMessage })
    await input.toArray()
    if (commit !== null) await consumer.commitOffsets([{ topic, partition: 0, offset: String(commit) }])
  })
}

// kafkajs reads only in groups, so a reader gets a group of its own. A group repeats records after a failed commit.
function consume(kafka, job) {
  const last = new Map()
  const emit = (event, data) => {
    if (event === 'record') {
      if (data.offset <= last.get(data.partition)) return
      last.set(data.partition, data.offset)
    }
    job.emit(event, data)
  }
  return join(kafka, { ...job, emit, commit: null }, `${job.topic}-${job.id}`)
}

function administer(kafka, job) {
  const { topic, partitions, replicas, settings, time } = job
  const resource = { type: ConfigResourceTypes.TOPIC, name: topic }
  const calls = {
    offset_at: async admin => Number((await admin.fetchTopicOffsetsByTimestamp(topic, time))[0].offset),
    create_topic: admin => {
      const topics = [{ topic, numPartitions: partitions, replicationFactor: replicas, configEntries: entries(settings) }]
      return admin.createTopics({ topics, timeout: 30000 })
    },
    grow_topic: admin => admin.createPartitions({ topicPartitions: [{ topic, count: partitions }], timeout: 30000 }),
    delete_topic: admin => admin.deleteTopics({ topics: [topic], timeout: 30000 }),
    settings: async admin => {
      const { resources } = await admin.describeConfigs({ resources: [resource] })
      return Object.fromEntries(resources[0].configEntries.map(entry => [entry.configName, entry.configValue]))
    },
    set_settings: admin => admin.alterConfigs({ resources: [{ ...resource, configEntries: entries(settings) }] }),
    topics: admin => admin.listTopics(),
    groups: async admin => (await admin.listGroups()).groups.map(group => group.groupId),
    members: async admin => (await admin.describeGroups([topic])).groups[0].members.length,
    delete_group: admin => admin.deleteGroups([topic]),
  }
  return connected(kafka.admin(), calls[job.do])
}

function start(job) {
  const emit = (event, data) => console.log(JSON.stringify({ id: job.id, event, data }))
  const logCreator = () => entry => console.error(JSON.stringify(entry.log))
  const brokers = job.brokers.split(',')
  const kafka = new Kafka({ brokers, clientId: job.topic, connectionTimeout: 10000, logCreator, ...job.access })
  const input = new PassThrough({ objectMode: true })
  const perform = { produce, transact, consume, join }[job.do] ?? administer
  perform(kafka, { ...job, input, emit }).then(result => emit('done', result), error => emit('failed', String(error)))
  return input
}

const inputs = new Map()
readline
  .createInterface({ input: process.stdin })
  .on('close', () => process.exit())
  .on('line', line => {
    const message = JSON.parse(line)
    if (message.do) inputs.set(message.id, start(message))
    else if (message.record) inputs.get(message.id).write(message.record)
    else inputs.get(message.id).end()
  })
