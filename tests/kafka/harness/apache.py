"""One broker of Apache Kafka on loopback."""
import contextlib
import types

from .installs import LIGHT_JVM, java
from .processes import connect, kill, reserve_address, run, start, wait_for

CLUSTER_ID = "cXVpcmUtdGVzdHMtcGVlcg"
# The heap and the collector of Apache's start script.
KAFKA_JVM = ["-Xms1g", "-Xmx1g", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
DELETE_SOON = "log.initial.task.delay.ms=0\nlog.segment.delete.delay.ms=500\n"
# Lets share groups have short locks and heartbeats, and assigns their members at once.
QUICK_SHARE_GROUPS = """
share.coordinator.state.topic.num.partitions=1
group.share.min.heartbeat.interval.ms=500
group.share.min.record.lock.duration.ms=1000
group.share.assignment.interval.ms=0
group.share.assignor.offload.enable=false
"""
PROPERTIES = """
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@{controller}
controller.listener.names=CONTROLLER
listeners=PLAINTEXT://{address},CONTROLLER://{controller}
log.dirs={data}
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
transaction.state.log.num.partitions=1
transaction.abort.timed.out.transaction.cleanup.interval.ms=500
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
group.initial.rebalance.delay.ms=0
group.consumer.assignment.interval.ms=0
group.consumer.assignor.offload.enable=false
"""


@contextlib.contextmanager
def apache_kafka(folder, jvm=LIGHT_JVM, more_properties=""):
    folder.mkdir()
    address, properties = reserve_address(), folder / "server.properties"
    template = PROPERTIES + QUICK_SHARE_GROUPS + more_properties
    text = template.format(address=address, controller=reserve_address(), data=folder / "data")
    properties.write_text(text)
    run(*java("kafka.tools.StorageTool"), "format", "-t", CLUSTER_ID, "-c", properties)
    process = start([*java("kafka.Kafka", jvm=jvm), properties], folder / "broker.log")
    try:
        wait_for("Apache Kafka", lambda: connect(address), seconds=300).close()
        yield types.SimpleNamespace(address=address, process=process)
    finally:
        kill(process)
