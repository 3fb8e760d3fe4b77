"""Models with masks, and rows of SQLModel."""

import weakref
from math import nan

import pytest
from pydantic import BaseModel, SecretStr, computed_field

from mpreg_client import InvalidInputError
from mpreg_client.values.changes import change_as
from mpreg_client.wire.payload import decode_payload, encode_payload


def sent(value):
    return decode_payload(encode_payload(value))


def test_stars_are_sent_if_only_objects_list_their_computed_fields_as_before_pydantic_2_6():
    class Review(BaseModel):
        rating: str
        model_computed_fields = property(lambda self: {})

    assert sent(Review(rating="*****")) == {"rating": "*****"}


def test_a_mask_is_sent_only_in_the_way_that_the_error_names():
    class Database(BaseModel):
        password: SecretStr

    with pytest.raises(InvalidInputError, match=r"pass `model_dump\(mode='json'\)`"):
        sent(Database(password="sesame"))
    assert sent([Database(password="sesame").model_dump(mode="json")]) == [{"password": "**********"}]
    assert "would arrive masked" in change_as(Database(password="sesame"), Database, "an interface's reply")


@pytest.mark.parametrize(
    ("kind", "compute", "says"),
    [
        (SecretStr, lambda: SecretStr("sesame"), "Report.value is a SecretStr"),
        (float, lambda: nan, "cannot hold NaN"),
        (int, lambda: {}["key"], "KeyError"),
    ],
)
def test_a_computed_field_is_checked_as_a_stored_one(kind, compute, says):
    class Report(BaseModel):
        @computed_field
        def value(self) -> kind:
            return compute()

    with pytest.raises(InvalidInputError, match=says):
        sent(Report())


@pytest.mark.slow
def test_a_row_is_sent_with_the_columns_that_it_has_unless_it_is_expired():
    sql, orm = pytest.importorskip("sqlmodel"), pytest.importorskip("sqlalchemy.orm")

    class Book(sql.SQLModel, table=True):
        id: int = sql.Field(primary_key=True)
        title: str
        text: str = ""

    engine = sql.create_engine("sqlite://")
    Book.metadata.create_all(engine)
    with sql.Session(engine) as session:
        session.add(book := Book(title="****", text="long"))
        assert sent(book) == {"title": "****", "text": "long"}
        session.commit()
        with pytest.raises(InvalidInputError, match="refresh the row"):
            sent(book)
        for option in (orm.load_only(Book.title), orm.defer(Book.text)):  # the first one refreshes the expired row
            book = session.exec(sql.select(Book).options(option)).one()
            assert sent(book) == {"id": 1, "title": "****"}
            assert "text" not in vars(book)
            session.expunge_all()
    engine.dispose()


def test_a_proxy_sends_its_model():
    class User(BaseModel):
        name: str

    assert sent(weakref.proxy(user := User(name="ada"))) == sent(user)
