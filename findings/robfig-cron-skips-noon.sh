#!/usr/bin/env bash
# robfig/cron 3.0.1, the library behind Kubernetes CronJobs: on the days when Lord Howe Island shifts its clocks by 30
# minutes, a job scheduled for noon doesn't fire. A job scheduled for 01:30 fires a second time at 02:30.
#
# Expected: only skipped or repeated times are affected, which here means times between 01:30 and 02:30.
# Seen on 2026-12-29: the search for the next firing advances in whole hours. After the clock change it lands on half
# past, and doesn't realign to the start of the hour. A weekly job misses that week's run. The second firing happens at
# a time that doesn't match the cron expression.
set -euo pipefail
folder=$(mktemp -d)
trap 'rm -rf "$folder"' EXIT
cd "$folder"
python3 -m venv venv
venv/bin/pip install -q --disable-pip-version-check py-rattler==0.28.0
venv/bin/python - "$folder" <<'PYTHON'
import asyncio
import sys

import rattler


async def install(folder):
    host = rattler.VirtualPackage.detect()
    gateway = rattler.Gateway(cache_dir=f"{folder}/cache")
    records = await rattler.solve(["conda-forge"], ["go-nocgo==1.26.3"], gateway, virtual_packages=host)
    await rattler.install(records, f"{folder}/conda", cache_dir=f"{folder}/cache", show_progress=False)


asyncio.run(install(sys.argv[1]))
PYTHON
# Use the source packaged in Debian 12.
apt-get download -qq golang-github-robfig-cron-dev=3.0.1-1
dpkg-deb --extract ./*.deb .

cat >main.go <<'GO'
package main

import (
	"fmt"
	"time"

	"github.com/robfig/cron"
)

func show(expression, from string) {
	schedule, err := cron.ParseStandard("TZ=Australia/Lord_Howe " + expression)
	if err != nil {
		panic(err)
	}
	zone, _ := time.LoadLocation("Australia/Lord_Howe")
	next, _ := time.ParseInLocation(time.DateOnly, from, zone)
	fmt.Print(expression, ":")
	for i := 0; i < 3; i++ {
		next = schedule.Next(next)
		fmt.Print(next.Format(" [Jan 2 15:04]"))
	}
	fmt.Println()
}

func main() {
	// The clocks changed on 7 April and on 6 October.
	show("0 12 * * *", "2024-04-06")
	show("0 12 * * *", "2024-10-05")
	show("0 12 * * SUN", "2024-09-29")
	show("30 1 * * *", "2024-10-06")
}
GO
GO111MODULE=off GOPATH=$folder/usr/share/gocode GOCACHE=$folder/go-cache conda/bin/go run main.go | tee seen
diff seen - <<'SEEN'
0 12 * * *: [Apr 6 12:00] [Apr 8 12:00] [Apr 9 12:00]
0 12 * * *: [Oct 5 12:00] [Oct 7 12:00] [Oct 8 12:00]
0 12 * * SUN: [Sep 29 12:00] [Oct 13 12:00] [Oct 20 12:00]
30 1 * * *: [Oct 6 01:30] [Oct 6 02:30] [Oct 7 01:30]
SEEN
