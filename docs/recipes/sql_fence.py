# A fence in SQL. See docs/tools/fences.md. This runs on SQLite. The same code runs on PostgreSQL with psycopg and on
# MariaDB with PyMySQL, if you replace `:token` with `%(token)s`.
#
# - Only a row count of exactly 1 means success. A driver without row counts reports -1, which must not let a former
#   holder through. With DuckDB 1.5's driver, read the count from `cursor.fetchone()[0]`.
# - `uses` changes the row every time, because some MySQL and MariaDB drivers count only changed rows.
# - Pass the token of a lock, or of a scheduled job, whose runs share one record. Never pass another key's, because each
#   `once` key has its own tokens. In nested calls, $LEASELOCK_TOKEN belongs to the inner call, so pass the outer token
#   as an argument:
#   leaselock run payments -- sh -c 'leaselock run --once KEY -- ./debit $LEASELOCK_TOKEN'
import sqlite3

cursor = sqlite3.connect(":memory:").cursor()
cursor.execute("BEGIN")
cursor.execute("CREATE TABLE account (id bigint PRIMARY KEY, balance bigint)")
cursor.execute("""CREATE TABLE fence (
    name varchar(255) PRIMARY KEY, token bigint NOT NULL, uses bigint NOT NULL)""")
cursor.execute("INSERT INTO account VALUES (42, 1000)")
cursor.execute("INSERT INTO fence VALUES ('payments', 0, 0)")
cursor.execute("COMMIT")

FENCE = """UPDATE fence SET token = :token, uses = uses + 1
    WHERE name = 'payments' AND token <= :token"""


def debit(cursor: sqlite3.Cursor, token: int) -> None:
    cursor.execute("BEGIN")
    try:
        cursor.execute(FENCE, {"token": token})
        if cursor.rowcount != 1:
            raise PermissionError("refused, because a later holder has been here")
        cursor.execute("UPDATE account SET balance = balance - 100 WHERE id = 42")
    except BaseException:
        cursor.execute("ROLLBACK")
        raise
    cursor.execute("COMMIT")


for token in [7, 8, 7, 8]:
    try:
        debit(cursor, token)
        print(token, "debited")
    except PermissionError as error:
        print(token, error)
