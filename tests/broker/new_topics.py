"""Creates a topic through a broker's `TopicAdmin`."""

from flowlog.errors import KafkaError


async def create_topic(admin, new_topic):
    [outcome] = await admin.create([new_topic])
    if isinstance(outcome, KafkaError):
        raise outcome
