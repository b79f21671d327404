"""The source of the orders in docs/tasks/pipelines.md. It knows what each night's result must be."""

import json
import random
from collections import Counter
from dataclasses import asdict, dataclass, replace

#: The gap between sequence numbers. It leaves room for rows that commit out of order, and keeps the look-back short.
SEQ_STEP = 100
ROWS_PER_PAGE = 8


@dataclass(frozen=True)
class Row:
    seq: int
    id: int
    night: str
    amount: int
    deleted: bool = False


class Source:
    """Keeps every version of each row. The API lists the latest, unless `lists_every_version` is set."""

    def __init__(self, dice: random.Random) -> None:
        self.dice = dice
        self.versions: list[Row] = []
        self.lists_every_version = False
        self.is_down = False
        #: While this is set, the API hides all later versions.
        self.stalled_at: int | None = None
        #: What the API sends in place of some fields, by id.
        self.malformed: dict[int, dict] = {}
        self.seq = 10 * SEQ_STEP
        self.last_id = 7000

    def latest(self) -> list[Row]:
        return list({row.id: row for row in self.versions}.values())

    def rows(self) -> list[Row]:
        return [row for row in self.latest() if not row.deleted]

    def revenues(self, today: str, model: int) -> dict[str, int]:
        """The oracle. Returns the revenue of each night that has rows and is over. `model` multiplies each amount."""
        revenues = Counter()
        for row in self.rows():
            if row.night < today:
                revenues[row.night] += row.amount * model
        return dict(revenues)

    def page(self, since: int) -> bytes:
        rows = self.versions if self.lists_every_version else self.latest()
        rows = [row for row in rows if since < row.seq <= (self.stalled_at or self.seq)]
        rows = sorted(rows, key=lambda row: row.seq)[:ROWS_PER_PAGE]
        return json.dumps([asdict(row) | self.malformed.get(row.id, {}) for row in rows]).encode()

    def add(self, night: str) -> Row:
        return self.change(self.new_row(night, seq=0))

    def add_out_of_order(self, night: str) -> None:
        """Adds a row whose sequence number is below the highest that the API has listed."""
        unused = set(range(self.seq - 5 * SEQ_STEP, self.seq)) - {row.seq for row in self.versions}
        self.versions.append(self.new_row(night, self.dice.choice(sorted(unused))))

    def new_row(self, night: str, seq: int) -> Row:
        self.last_id += 1
        return Row(seq, self.last_id, night, self.dice.randrange(1, 100_000))

    def change(self, row: Row, **fields: object) -> Row:
        self.seq += SEQ_STEP
        self.versions.append(replace(row, seq=self.seq, **fields))
        return self.versions[-1]

    def correct(self, row: Row) -> None:
        self.change(row, amount=row.amount + self.dice.randrange(1, 1000))

    def restore_without(self, lost: Row) -> None:
        """Drops one row and changes all the amounts, with no new sequence numbers. Only a reload can notice that."""
        self.versions = [replace(row, amount=row.amount + 1) for row in self.versions if row.id != lost.id]
