// See tests/library/languages/handovers.rs.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"time"

	"leasehold"
)

func main() {
	ttl, _ := time.ParseDuration(os.Args[3] + "ms")
	delay, _ := time.ParseDuration(os.Args[4] + "ms")
	ending, interrupts := os.Args[5], make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	client, err := leasehold.Connect(ctx, leasehold.Config{Gateways: strings.Split(os.Args[1], ","), TTL: ttl})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()
	begun, ended := make(chan struct{}), make(chan error)
	if ending == "Timeout" {
		client.Run(ctx, os.Args[2], func(ctx context.Context, _ *leasehold.Lock) error {
			go func() {
				ctx.Err()
				close(begun)
				fmt.Println("working")
				fmt.Scanln()
				close(ended)
			}()
			<-begun
			return context.DeadlineExceeded
		}, leasehold.LockDelay(delay))
		<-ended
		return
	}
	work := func(context.Context, *leasehold.Lock) error {
		close(begun)
		if ending == "Cancellation" {
			cancel()
		}
		fmt.Println("working")
		fmt.Scanln()
		if ending == "Error" {
			return errors.New("it has failed")
		}
		return nil
	}
	go func() { ended <- client.Run(ctx, os.Args[2], work, leasehold.LockDelay(delay)) }()
	<-begun
	isSignalled := strings.HasPrefix(ending, "Signal")
	if isSignalled {
		<-interrupts
	}
	if isSignalled || ending == "Close" {
		client.Close()
	}
	<-ended
}
