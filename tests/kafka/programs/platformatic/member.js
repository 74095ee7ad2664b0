// A member for following.py, with automatic commits. Arguments: brokers, and the name of the topic and the group.
import { Consumer } from "@platformatic/kafka";

const [brokers, name] = process.argv.slice(2);
const consumer = new Consumer({ clientId: "member", groupId: name, bootstrapBrokers: brokers.split(",") });

// In its default mode, the client never reads committed offsets.
for await (const { partition, offset } of await consumer.consume({ topics: [name], mode: "committed" })) {
  console.log(`received ${partition} ${offset}`);
}
