// Works under a lock: go run hold.go LOCK SECONDS
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/exec"
	"time"
)

// withLock runs work under the lock. The work must stop when its context ends.
func withLock(name string, work func(ctx context.Context, token uint64) error) error {
	hold := exec.Command("leaselock", "hold", "--require-store", "--", name)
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
	if events.Decode(&line) != nil || line.Event != "held" {
		return fmt.Errorf("%s was not acquired: %w", name, hold.Wait())
	}
	token := line.Token
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		defer cancel()
		for events.Decode(&line) == nil && line.Event != "lost" {
		}
	}()
	err := work(ctx, token)
	if err != nil {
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
	err = withLock(os.Args[1], func(ctx context.Context, token uint64) error {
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
