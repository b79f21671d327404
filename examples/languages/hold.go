// Works under a lock: go run hold.go LOCK SECONDS
//
// Needs Go 1.21.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"
)

// withLock runs work under the lock. The work must stop when its context ends.
// Cancelling ctx ends the wait or the work's context. The lock is kept until the work returns.
func withLock(ctx context.Context, name string, work func(ctx context.Context, token uint64) error) error {
	// Don't use exec.CommandContext, which would kill leaselock during the work.
	hold := exec.Command("leaselock", "hold", "--", name)
	hold.Stderr = os.Stderr
	input, inputErr := hold.StdinPipe()
	output, outputErr := hold.StdoutPipe()
	if err := errors.Join(inputErr, outputErr, hold.Start()); err != nil {
		return err
	}
	var line struct {
		Event string
		Token uint64
	}
	events := json.NewDecoder(output)
	// This line ends the wait, or frees the lock if it has just been acquired.
	stop := context.AfterFunc(ctx, func() { fmt.Fprintln(input, "interrupt cancelled") })
	readErr := events.Decode(&line)
	if !stop() || readErr != nil || line.Event != "held" {
		return fmt.Errorf("%s was not acquired: %w", name, errors.Join(ctx.Err(), hold.Wait()))
	}
	token := line.Token
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		for events.Decode(&line) == nil && line.Event != "lost" {
		}
	}()
	err := work(ctx, token)
	if errors.Is(err, context.Canceled) {
		fmt.Fprintln(input, "interrupt cancelled")
	} else if err != nil {
		// Everyone who can read the store sees the reason, so it is only the error's type.
		fmt.Fprintf(input, "fail %T\n", err)
	} else {
		fmt.Fprintln(input, "release")
	}
	return errors.Join(err, hold.Wait())
}

func main() {
	duration, err := time.ParseDuration(os.Args[2] + "s")
	if err != nil {
		log.Fatal(err)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	err = withLock(ctx, os.Args[1], func(ctx context.Context, token uint64) error {
		fmt.Println("working with token", token)
		select {
		case <-time.After(duration):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("done")
}
