// Prints when robfig/cron fires, which is the library behind the CronJobs of Kubernetes.
//
// The arguments are ZONE FROM TO EXPRESSION…, with times in seconds since 1970. Each line of the
// output has the index of an expression and one of its times.
package main

import (
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/robfig/cron"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	from := time.Unix(must(strconv.ParseInt(os.Args[2], 10, 64)), 0)
	to := time.Unix(must(strconv.ParseInt(os.Args[3], 10, 64)), 0)
	for index, expression := range os.Args[4:] {
		// Kubernetes passes a CronJob's `timeZone` in the same way.
		schedule := must(cron.ParseStandard("TZ=" + os.Args[1] + " " + expression))
		for next := schedule.Next(from); !next.IsZero() && next.Before(to); next = schedule.Next(next) {
			fmt.Println(index, next.Unix())
		}
	}
}
