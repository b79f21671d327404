// Runs work while holding a lock. Usage: go run hold.go LOCK SECONDS
//
// Requires Go 1.21.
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

// withLock runs work while holding the named lock. The work must stop when its context is done.
//
// Cancelling ctx aborts the wait for the lock or, once the work has started, cancels the work's context.
// The lock isn't released until the work returns.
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
	// On cancellation, "interrupt" aborts the wait, or releases the lock if it was just acquired.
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
		// Report only the error's type, because anyone who can read the store can see the reason.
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
