"""The catalog finds each database again, however often its table has grown."""

from couchdiscover.couch.catalog import Catalog


def test_each_database_keeps_its_number():
    catalog = Catalog()
    databases = [(f"db-{index % 3000}", f".{index}") for index in range(5000)]
    assert [catalog.register(*database) for database in databases] == [*range(5000)]
    assert [catalog.find(*database) for database in databases] == [*range(5000)]
    assert sorted(catalog.numbers("db-7")) == [7, 3007]
    assert (catalog.find("db-7", ".8"), catalog.numbers("other")) == (None, [])
