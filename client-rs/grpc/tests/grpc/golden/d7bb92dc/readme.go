package main

import (
	"context"
	"fmt"
	"log"

	"leasehold"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	client, err := leasehold.Connect(ctx, leasehold.Config{Gateways: []string{"127.0.0.1:7450"}})
	if err != nil {
		return err
	}
	defer client.Close()

	return client.Run(ctx, "jobs/nightly", func(ctx context.Context, lock *leasehold.Lock) error {
		for record := 0; record < 3 && ctx.Err() == nil; record++ {
			fmt.Printf("record %d, fencing token %d\n", record, lock.Token())
		}
		return ctx.Err()
	})
}
