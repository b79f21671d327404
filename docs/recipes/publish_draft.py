# Publishes report.csv on S3 through a draft. See docs/tools/fences.md. `write_report` is your work, including all its
# reads.
#
# 1. Before reading anything, delete earlier holders' drafts, so they have nothing left to copy.
# 2. Write a draft named after your token.
# 3. Call `guard.confirm()`. `check()` isn't enough: it only reads your clock.
# 4. Copy the draft to the fixed name in a single request, or rename it on a file system. Don't use a library's `move`,
#    which may take several requests or delete the target first.
#
# If `confirm` succeeds, your draft was complete before the next holder acquired the lock, so that holder will find and
# delete it. If your copy comes before that deletion, the next holder reads your result. Otherwise the copy fails.
#
# - Give each lock its own prefix for drafts, in the same bucket as the target.
# - Keep `draft-` in the names, so that a wrong prefix can't make the job delete data files. If you change the
#   extension, update the pattern that finds drafts, or none will be deleted.
# - Copy with a single CopyObject request. This limits the file to 5 GB. s3fs's own copy and move use a multipart copy
#   for large files. Its final request doesn't need the draft, so a frozen holder could still publish.
# - With adlfs or gcsfs, replace the `call_s3` line with `files.cp_file(draft, "lake/report.csv")`.
# - A reader that downloads the file in several requests must pin them to one ETag, or it can get a mix of two versions.
# - Under `once`, take the file's lock around the call, and publish with that lock's guard, because every key has its
#   own tokens:
#
#       with store.lock("report") as guard:
#           store.once(f"reports/{day}").run(lambda: publish(guard))
#
#   Keys aren't ordered, so a late run for an earlier `day` replaces the newer report, unless each day has its own file.
#   The shell recipes take the key before the lock, so don't use them and this code for the same key.
#
# pip install s3fs==2026.9.0
import os
import re
from contextlib import suppress

import s3fs
from my_job import write_report

import leaselock

store = leaselock.open(os.environ["LEASELOCK_STORE"])
files = s3fs.S3FileSystem(use_listings_cache=False)
DRAFTS = "lake/drafts/report"


def delete_drafts_before(token: int) -> None:
    try:
        paths = files.ls(DRAFTS, detail=False)
    except FileNotFoundError:  # there are no drafts
        return
    for path in paths:
        name = re.fullmatch(r".*/draft-([0-9]+)\.csv", path)
        if name and int(name[1]) < token:
            with suppress(FileNotFoundError):  # its writer has just deleted it
                files.rm_file(path)


def publish(guard: leaselock.Guard) -> None:
    delete_drafts_before(guard.token)
    draft = f"{DRAFTS.rstrip('/')}/draft-{guard.token}.csv"
    with files.open(draft, "wb") as file:
        write_report(file)
    guard.confirm()
    files.call_s3("copy_object", CopySource=draft, Bucket="lake", Key="report.csv")
    files.rm_file(draft)


with store.lock("report") as guard:
    publish(guard)
