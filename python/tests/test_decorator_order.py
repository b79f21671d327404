"""Checks the README's advice on decorator order against the real packages, with the reverse order as a control."""

import asyncio
import contextlib
import sqlite3
import uuid

import beartype
import django
import pydantic
import pytest
import tenacity
from django.conf import settings
from django.db import IntegrityError, connection, transaction

import leaselock


@pytest.fixture(scope="session")
def database_file(tmp_path_factory):
    """Session-scoped, because a process can configure Django only once."""
    file = tmp_path_factory.mktemp("django") / "shop.db"
    databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": file}}
    # Other tests run in this process too, so don't let Django configure logging.
    settings.configure(DATABASES=databases, LOGGING_CONFIG=None)
    django.setup()
    return file


@pytest.fixture
def database(database_file):
    """A connection separate from Django's, which sees only committed data."""
    with contextlib.closing(sqlite3.connect(database_file)) as other:
        other.execute("CREATE TABLE customers (id integer PRIMARY KEY)")
        other.execute("CREATE TABLE invoices (customer REFERENCES customers DEFERRABLE INITIALLY DEFERRED, cents)")
        yield other
    connection.close()
    database_file.unlink()


def add_customer(customer):
    connection.cursor().execute("INSERT INTO customers VALUES (%s)", [customer])


def add_invoice(customer, cents=999):
    connection.cursor().execute("INSERT INTO invoices VALUES (%s, %s)", [customer, cents])


def invoices_in(database):
    return database.execute("SELECT * FROM invoices").fetchall()


def invoices_that_the_next_holder_sees(store, database, decorate):
    """Adds an invoice, and returns what a rival sees when it takes the lock right after our decorator releases it."""
    seen = []

    def lock_with_rival(work):
        locked = store.lock("invoices/{customer}")(work)

        def call(customer):
            locked(customer)
            with store.lock(f"invoices/{customer}"):
                seen.extend(invoices_in(database))

        return call

    add_customer(7)
    decorate(lock_with_rival)(7)
    assert invoices_in(database) == [(7, 999)]
    return seen


def test_transaction_below_a_lock_commits_before_the_next_holder_reads(store, database):
    assert invoices_that_the_next_holder_sees(store, database, lambda lock: lock(transaction.atomic(add_invoice))) == [
        (7, 999)
    ]


def test_control_with_the_transaction_above_a_lock_leaves_old_data_to_the_next_holder(store, database):
    assert invoices_that_the_next_holder_sees(store, database, lambda lock: transaction.atomic(lock(add_invoice))) == []


def retry_after_a_failed_commit(bill):
    with pytest.raises(IntegrityError):
        bill(7)
    add_customer(7)
    bill(7)


def test_transaction_below_once_is_repeated_after_a_failed_commit(store, database):
    retry_after_a_failed_commit(store.once("invoices/{customer}")(transaction.atomic(add_invoice)))
    assert invoices_in(database) == [(7, 999)]


def test_control_with_the_transaction_above_once_loses_the_invoice(store, database):
    retry_after_a_failed_commit(transaction.atomic(store.once("invoices/{customer}")(add_invoice)))
    assert invoices_in(database) == []


@pytest.fixture(params=["once", "lock"])
def by_customer(request, store):
    return getattr(store, request.param)("invoices/{customer}")


def test_tenacity_retries_a_transaction_below_our_decorator(store, database, by_customer):
    retry = tenacity.retry(stop=tenacity.stop_after_attempt(2), after=lambda _: add_customer(7))

    by_customer(retry(transaction.atomic(add_invoice)))(7)
    assert invoices_in(database) == [(7, 999)]
    assert list(store.names()) == ["invoices/7"]


def test_coroutine_function_can_have_tenacity_below_our_decorator(by_customer):
    @by_customer
    @tenacity.retry(stop=tenacity.stop_after_attempt(2))
    async def bill(guard, customer, cents=999):
        return [guard.is_held, customer, cents]

    assert asyncio.run(bill(7)) == [True, 7, 999]


def greet(guard: leaselock.Guard | leaselock.Run, customer: int, greeting: str) -> str:
    return f"{greeting}, {customer}"


def test_beartype_below_our_decorator_refuses_only_wrong_calls(by_customer):
    checked = by_customer(beartype.beartype(greet))

    assert checked(7, "Hello") == "Hello, 7"
    with pytest.raises(beartype.roar.BeartypeCallHintParamViolation):
        checked(8, None)


def test_control_with_beartype_above_our_decorator_refuses_a_correct_call(by_customer):
    with pytest.raises(beartype.roar.BeartypeCallHintParamViolation):
        beartype.beartype(by_customer(greet))(7, "Hello")


ORDER = uuid.UUID("3f2b8c1e-9d4a-4e7b-a5c6-0d1e2f3a4b5c")


def payments_for_spellings_of_one_order(decorate):
    payments = []

    @decorate
    def pay(order: uuid.UUID):
        payments.append(order)

    for spelling in [ORDER, str(ORDER), str(ORDER).upper(), ORDER.hex]:
        pay(spelling)
    return payments


def test_pydantic_above_once_pays_an_order_once_however_it_is_spelt(store):
    once = store.once("pay/{order}")
    assert payments_for_spellings_of_one_order(lambda pay: pydantic.validate_call(once(pay))) == [ORDER]


def test_control_with_pydantic_below_once_pays_an_order_three_times(store):
    once = store.once("pay/{order}")
    assert payments_for_spellings_of_one_order(lambda pay: once(pydantic.validate_call(pay))) == [ORDER] * 3


class Order(pydantic.BaseModel):
    id: uuid.UUID


@pytest.mark.parametrize("primitive", ["once", "lock"])
def test_pydantic_above_our_decorator_accepts_a_model_and_a_typed_guard(store, primitive):
    @pydantic.validate_call
    @getattr(store, primitive)("pay/{order.id}")
    def pay(guard: leaselock.Guard | leaselock.Run, order: Order) -> bool:
        return guard.is_held

    assert pay({"id": ORDER.hex})
    assert list(store.names()) == [f"pay/{ORDER}"]
