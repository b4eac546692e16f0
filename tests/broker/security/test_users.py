"""SCRAM users in the metadata: the first ones, and those of Kafka's admin requests."""

from __future__ import annotations

from contextlib import closing

import pytest
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import (
    AdminClient,
    ScramCredentialInfo,
    ScramMechanism,
    UserScramCredentialDeletion,
    UserScramCredentialUpsertion,
)

from flowlog.broker.config.broker_config import BrokerConfig
from flowlog.broker.config.security_keys import INITIAL_USERS
from flowlog.broker.embedded import Broker
from flowlog.broker.security.scram_users import read_initial_users
from flowlog.client.admin.users import UserAdmin
from flowlog.client.errors import ClientError
from flowlog.client.settings import ClientSettings
from flowlog.errors import ConfigError
from tests.waiting import stretched

SHA_256 = ScramMechanism.SCRAM_SHA_256


def can_log_in(broker, keys, user: str, password: str, mechanism: str = "SCRAM-SHA-256") -> bool:
    settings = keys.client(mechanism) | {"sasl.username": user, "sasl.password": password}
    with closing(UserAdmin(ClientSettings(broker.bootstrap, settings))) as admin:
        try:
            return bool(admin.users())
        except ClientError as error:
            if error.code != "AUTH_FAILED":
                raise
    return False


def upsertion(user: str, password: str = "p", iterations: int = 4096, salt: bytes | None = None):
    info = ScramCredentialInfo(SHA_256, iterations)
    return UserScramCredentialUpsertion(user, info, password.encode(), salt)


def test_librdkafka_adds_describes_and_removes_a_user(secured, keys) -> None:
    admin = AdminClient({"bootstrap.servers": secured.bootstrap, **keys.client()})
    user, password = "carol=,é", "pa\N{NO-BREAK SPACE}ss \N{LATIN SMALL LIGATURE FI}"
    admin.alter_user_scram_credentials([upsertion(user, password)])[user].result()
    [info] = admin.describe_user_scram_credentials().result()[user].scram_credential_infos
    assert (info.mechanism, info.iterations) == (SHA_256, 4096)
    assert can_log_in(secured, keys, user, password)
    assert not can_log_in(secured, keys, user, password, "SCRAM-SHA-512")
    admin.alter_user_scram_credentials([UserScramCredentialDeletion(user, SHA_256)])[user].result()
    assert not can_log_in(secured, keys, user, password)


def test_librdkafka_logs_in_with_a_short_salt(secured, keys) -> None:
    settings = {"bootstrap.servers": secured.bootstrap, **keys.client("SCRAM-SHA-256")}
    admin = AdminClient(settings)
    admin.alter_user_scram_credentials([upsertion("dave", salt=b"salt")])["dave"].result()
    assert AdminClient(settings | {"sasl.username": "dave", "sasl.password": "p"}).list_topics(
        timeout=stretched(30)
    )


def test_each_user_of_a_request_fails_alone(secured, keys) -> None:
    admin = AdminClient({"bootstrap.servers": secured.bootstrap, **keys.client()})
    changes = [upsertion("good"), upsertion("twice"), upsertion("twice")]
    changes += [upsertion("few", iterations=4095), upsertion("many", iterations=16385)]
    changes += [UserScramCredentialDeletion("absent", SHA_256)]
    codes = {}
    for user, done in admin.alter_user_scram_credentials(changes).items():
        error = done.exception()
        codes[user] = error.args[0].code() if isinstance(error, KafkaException) else error
    assert codes == {
        "good": None,
        "twice": KafkaError.DUPLICATE_RESOURCE,
        "few": KafkaError.UNACCEPTABLE_CREDENTIAL,
        "many": KafkaError.UNACCEPTABLE_CREDENTIAL,
        "absent": KafkaError.RESOURCE_NOT_FOUND,
    }
    assert codes.keys() & admin.describe_user_scram_credentials().result().keys() == {"good"}


def test_changes_outlast_a_restart_and_the_file_of_initial_users(tmp_path, keys) -> None:
    with (
        Broker(data_dir=tmp_path, properties=keys.broker()) as broker,
        closing(UserAdmin(ClientSettings(broker.bootstrap, keys.client("PLAIN")))) as admin,
    ):
        admin.set_password("alice", "new", mechanism="SCRAM-SHA-256", iterations=4096)
        admin.remove("bob", mechanism="SCRAM-SHA-256")
    with Broker(data_dir=tmp_path, properties=keys.broker()) as broker:
        assert can_log_in(broker, keys, "alice", "new")
        assert not can_log_in(broker, keys, "alice", "alice-secret")
        assert not can_log_in(broker, keys, "bob", "bob-secret")


def test_initial_users_are_written_as_for_kafka_storage(tmp_path, keys) -> None:
    (tmp_path / "users").write_text('# First users\n\nSCRAM-SHA-256=[name=eve,password="a,b=c]"]\n')
    with Broker(properties=keys.broker() | {INITIAL_USERS: str(tmp_path / "users")}) as broker:
        assert can_log_in(broker, keys, "eve", "a,b=c]")


@pytest.mark.parametrize(
    "line",
    [
        "eve:hunter2",
        "SCRAM-SHA-1=[name=eve,password=hunter2]",
        "SCRAM-SHA-256=[password=hunter2]",
        "SCRAM-SHA-256=[name=eve,password=]",
        "SCRAM-SHA-256=[name=eve,password=hunter2,rest]",
        "SCRAM-SHA-256=[name=eve,password=hunter2,iterations=1]",
        "SCRAM-SHA-256=[name=eve,saltedpassword=hunter2=]",
    ],
)
def test_a_bad_line_is_reported_without_its_text(tmp_path, line: str) -> None:
    (tmp_path / "users").write_text(f"\n{line}")
    with pytest.raises(ConfigError, match="line 2") as refused:
        read_initial_users(BrokerConfig({INITIAL_USERS: str(tmp_path / "users")}))
    assert "hunter2" not in str(refused.value)
