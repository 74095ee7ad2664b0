"""The job of counting.py in Quix Streams. Arguments: brokers, replicas, the folder for state."""
import sys

from quixstreams import Application, State


def count(_view: str, state: State) -> str:
    views = state.get("views", 0) + 1
    state.set("views", views)
    return str(views)


brokers, _, folder = sys.argv[1:]  # its own topics get as many replicas as `views` has
app = Application(brokers, consumer_group="counter", auto_offset_reset="earliest", commit_interval=0.5, state_dir=folder)
views = app.dataframe(app.topic("views", key_deserializer="str", value_deserializer="str"))
counts = views.group_by(str.strip, name="pages").apply(count, stateful=True)
counts.to_topic(app.topic("counts", key_serializer="str", value_serializer="str"))
app.run()
