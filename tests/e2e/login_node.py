"""One node of flowlog or Apache Kafka that has logins and enforces ACLs."""

from flowlog.base.ports import free_ports

LOGIN = {
    "security.protocol": "sasl_plaintext",
    "sasl.mechanism": "PLAIN",
    "sasl.username": "shop",
    "sasl.password": "secret",
}


def node_with_logins(make, folder, *users):
    """The node is not started yet. `.bootstrap` is for the administrator, `.login_address` for users."""
    port, login_port, controller_port = free_ports(3)
    listeners = (
        f"PLAINTEXT://127.0.0.1:{port},LOGIN://127.0.0.1:{login_port},"
        f"CONTROLLER://127.0.0.1:{controller_port}"
    )
    passwords = " ".join(f'user_{name}="secret"' for name in users)
    properties = {
        "node.id": "1",
        "process.roles": "broker,controller",
        "controller.quorum.voters": f"1@127.0.0.1:{controller_port}",
        "controller.listener.names": "CONTROLLER",
        "listeners": listeners,
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.login.plain.sasl.jaas.config": "org.apache.kafka.common.security.plain"
        f".PlainLoginModule required {passwords};",
        "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "super.users": "User:ANONYMOUS",
        "group.initial.rebalance.delay.ms": "0",
        "offsets.topic.num.partitions": "1",
        "offsets.topic.replication.factor": "1",
        "transaction.state.log.num.partitions": "1",
        "transaction.state.log.replication.factor": "1",
        "transaction.state.log.min.isr": "1",
    }
    node = make(folder, properties)
    node.port, node.login_address = port, f"127.0.0.1:{login_port}"
    return node
