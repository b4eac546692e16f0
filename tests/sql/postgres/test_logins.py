"""On a secured cluster, a client needs TLS, and reads what its user's ACLs allow at that moment."""

import psycopg
import pytest
from psycopg.errors import InsufficientPrivilege

from flowlog.acls import Operation, Resource
from flowlog.sql.postgres.admission import ClientAdmission
from tests.broker.gate.users import allow
from tests.console.guarded import SCRAM, guarded_shop
from tests.sql.postgres.serving import connect, serving
from tests.waiting import wait_until


def is_refused(connection, text, error=InsufficientPrivilege):
    try:
        connection.execute(text)
    except error:
        return True
    return False


@pytest.mark.thorough
def test_each_statement_has_the_rights_of_its_user(tmp_path):
    def log_in(user, **options):
        tls = {"sslmode": "verify-full", "sslrootcert": str(tmp_path / "secrets/ca.pem")}
        return connect(server, **{"user": user, "password": shop.password(user)} | tls | options)

    with guarded_shop(tmp_path) as shop, serving(shop.settings("admin"), queries=2) as server:
        ClientAdmission(shop.settings("admin"), is_loopback=False).close()
        with pytest.raises(psycopg.OperationalError, match="requires TLS"):
            log_in("reader", sslmode="disable")
        with pytest.raises(psycopg.OperationalError, match="authentication failed"):
            log_in("reader", password="wrong")
        with log_in("token", password=shop.keys.token("reader")) as by_token:
            assert is_refused(by_token, "from shop.visits")
        with log_in("reader") as reader, log_in("analyst") as analyst:
            assert reader.execute("select count(*) from orders").fetchall() == [(2,)]
            assert reader.execute("select value from shop.spent").fetchall() == [(4200,)]
            assert is_refused(analyst, "from orders")
            assert is_refused(analyst, "from shop.spent")
            warnings = []
            analyst.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
            listed = "select distinct table_name from information_schema.columns where table_name "
            assert analyst.execute(listed + "= 'visits'").fetchall() == [("visits",)]
            assert warnings == [], "no other topic is opened"
            assert analyst.execute(listed + "not like 'shop-%'").fetchall() == [("visits",)]
            assert "the columns of main.orders are not listed" in warnings[0]

            right = allow("analyst", Operation.READ, Resource.TOPIC, "shop-spent-changelog")
            shop.acls.add([right])
            wait_until(lambda: not is_refused(analyst, "from shop.spent"))
            shop.acls.remove([right])
            wait_until(lambda: is_refused(analyst, "from shop.spent"))
            shop.users.set_password("analyst", "another", mechanism=SCRAM, iterations=4096)
            wait_until(lambda: is_refused(analyst, "select 2", psycopg.OperationalError))
            assert analyst.closed
